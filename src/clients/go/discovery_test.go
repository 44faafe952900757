package quorate

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
)

func TestSlotsAreThoseOfRedisCluster(t *testing.T) {
	for key, slot := range map[string]int{"": 0, "123456789": 12739, "foo": 12182, "a{foo}{b}": 12182, "foo{}{bar}": 8363} {
		equal(t, key, slotOf(key), slot)
	}
}

// topologyOf returns a cluster of one group, whose leader is the first node.
func topologyOf(urls ...string) string {
	nodes := ""
	for i, url := range urls {
		nodes += fmt.Sprintf(`,{"id":%d,"url":%q}`, i+1, url)
	}
	return `{"cluster_id":"ours","nodes":[` + nodes[1:] + `],"groups":[{"id":1,"leader":1,"replicas":[1,2]}],` +
		`"slots":[{"first":0,"last":16383,"group":1}]}`
}

func TestDiscoveredAddressIsUsedUntilItReportsAnotherCluster(t *testing.T) {
	discovered := newNode(t, respond(200, counterResponse), refuse(421, ErrMisdirected, ""))
	given := newNode(t, respond(200, topologyOf(discovered.URL)), respond(200, counterResponse))
	client := newClient(t, Options{Token: NewToken("secret")}, given)
	client.refreshTopology()

	for i := 0; i < 3; i++ {
		_, err := client.Get(background, "n")
		succeeds(t, err)
	}
	equal(t, "the reads at the discovered address", len(discovered.received()), 2)
	equal(t, "their cluster id", discovered.received()[0].header.Get(headerClusterID), "ours")
	equal(t, "the token of the verification", discovered.probes[0].header.Get("Authorization"), "")
}

func TestAddressOfAnotherClusterGetsNoRequest(t *testing.T) {
	foreign := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		equal(t, "the path at the foreign node", r.URL.Path, "/readyz")
		w.Header().Set(headerClusterID, "theirs")
	}))
	defer foreign.Close()
	client := newClient(t, Options{}, newNode(t, respond(200, topologyOf(foreign.URL)), respond(200, counterResponse)))
	client.refreshTopology()

	_, err := client.Get(background, "n")
	succeeds(t, err)
}

func TestDiscoveryNeverWeakensTLS(t *testing.T) {
	client := newClient(t, Options{Endpoints: []string{"https://given"}})
	body, err := decodeAs[topologyBody]([]byte(topologyOf("http://a:7070", "https://b:7070")))
	succeeds(t, err)

	endpoints := client.newTopology(body.(topologyBody)).hosts
	equal(t, "the number of addresses", len(endpoints), 1)
	equal(t, "the address", endpoints[2].base, "https://b:7070")
}

func TestLeaderIsPreferredOnlyIfEveryNodeLeads(t *testing.T) {
	client := newClient(t, Options{})
	body, err := decodeAs[topologyBody]([]byte(topologyOf("a", "b", "c")))
	succeeds(t, err)
	known := client.newTopology(body.(topologyBody))
	client.discovery.topology.Store(known)

	firstChoices := func() map[string]bool {
		key, choices := "k", map[string]bool{}
		for i := 0; i < 100; i++ {
			choices[client.preference(&key)[0].base] = true
		}
		return choices
	}
	equal(t, "the first choices", firstChoices(), map[string]bool{"http://a:7070": true, "http://b:7070": true})
	known.everyNodeLeads = true
	equal(t, "the first choices if every node leads", firstChoices(), map[string]bool{"http://a:7070": true})
}
