//go:build unix

package quorate

import (
	"io"
	"net/http"
	"os"
	"syscall"
	"testing"
	"time"
)

// BenchmarkGet compares the CPU time of a Get with that of a bare keep-alive request, at the node whose URL is in
// QUORATE_BENCH_URL. The two alternate, so that a change of the machine's load affects both.
func BenchmarkGet(b *testing.B) {
	url := os.Getenv("QUORATE_BENCH_URL")
	if url == "" {
		b.Skip("QUORATE_BENCH_URL is not set")
	}
	check := func(_ any, err error) {
		if err != nil {
			b.Fatal(err)
		}
	}

	client, err := New(Options{Endpoints: []string{url}})
	check(client, err)
	defer client.Close()
	check(client.Set(background, "bench", "Ann"))

	get := func() { check(client.Get(background, "bench")) }
	bare := func() {
		response, err := http.Get(url + "/v1/kv/default/bench")
		check(response, err)
		check(io.ReadAll(response.Body))
		response.Body.Close()
	}

	var getTime, bareTime time.Duration
	for i := 0; i < b.N; i++ {
		getTime += cpuTimeOfEach(get)
		bareTime += cpuTimeOfEach(bare)
	}
	b.ReportMetric(float64(getTime)/float64(b.N), "get-cpu-ns")
	b.ReportMetric(float64(bareTime)/float64(b.N), "bare-cpu-ns")
	b.ReportMetric(float64(getTime)/float64(bareTime), "ratio")
}

func cpuTimeOfEach(request func()) time.Duration {
	const requests = 500
	start := cpuTime()
	for i := 0; i < requests; i++ {
		request()
	}
	return (cpuTime() - start) / requests
}

func cpuTime() time.Duration {
	var usage syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &usage)
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}
