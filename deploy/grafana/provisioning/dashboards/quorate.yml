# Grafana loads every dashboard in this directory at startup.
apiVersion: 1
providers:
  - name: quorate
    type: file
    options: {path: /var/lib/grafana/dashboards}
