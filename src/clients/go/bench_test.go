//go:build unix

package quorate

import (
	"io"
	"net/http"
	"os"
	"strconv"
	"strings"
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

// BenchmarkConcurrentGets measures the reads of 1 and of 64 callers, with values of 100 bytes, at the same node.
func BenchmarkConcurrentGets(b *testing.B) {
	url := os.Getenv("QUORATE_BENCH_URL")
	if url == "" {
		b.Skip("QUORATE_BENCH_URL is not set")
	}
	client, err := New(Options{Endpoints: []string{url}})
	if err != nil {
		b.Fatal(err)
	}
	defer client.Close()

	keys, values := make([]string, 1000), map[string]any{}
	for i := range keys {
		keys[i] = "bench:" + strconv.Itoa(i)
		values[keys[i]] = strings.Repeat("x", 100)
	}
	if err := client.SetMany(background, values); err != nil {
		b.Fatal(err)
	}

	for _, callers := range []int{1, 64} {
		b.Run(strconv.Itoa(callers), func(b *testing.B) {
			start := cpuTime()
			concurrently(callers, func(first int) {
				for i := first; i < b.N; i += callers {
					if _, err := client.Get(background, keys[i%len(keys)]); err != nil {
						b.Error(err)
						return
					}
				}
			})
			b.ReportMetric(float64(cpuTime()-start)/float64(b.N), "cpu-ns/op")
		})
	}
}
