// Command go-load is the workload `discovery` of the scaling benchmark. It runs a closed loop of reads and 10 %
// writes through one Go client with discovery, and prints its results as JSON. It fails at the first error.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"math/rand"
	"os"
	"runtime"
	"runtime/debug"
	"sort"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"example.com/quorate"
)

// The fraction of calls that are writes.
const writeShare = 0.1

// The heap is small, so with Go's default of 100 the collector would take CPU time that the servers need.
const garbagePercent = 800

var (
	version   = flag.Bool("version", false, "print the version of Go")
	fill      = flag.Bool("fill", false, "write every key instead of measuring")
	keys      = flag.Int("keys", 10_000, "the number of keys")
	valueSize = flag.Int("value-size", 100, "the bytes of a value")
	calls     = flag.Int("calls", 64, "the number of concurrent calls")
	warmup    = flag.Duration("warmup", time.Second, "the time before the measurement")
	duration  = flag.Duration("duration", 2*time.Second, "the time of the measurement")
)

// attemptCounts counts a client's attempts. A hedge is a further attempt that it sends while a call's earlier ones
// are silent.
type attemptCounts struct{ all, hedges atomic.Int64 }

func (c *attemptCounts) add(attempt quorate.Attempt) {
	c.all.Add(1)
	if attempt.Kind == quorate.AttemptHedge {
		c.hedges.Add(1)
	}
}

func main() {
	flag.Parse()
	if *version {
		fmt.Println(runtime.Version())
		return
	}
	debug.SetGCPercent(garbagePercent)

	var attempts attemptCounts
	client, err := quorate.New(quorate.Options{Endpoints: flag.Args(), Discovery: true, OnAttempt: attempts.add})
	check(err)
	defer client.Close()

	value := strings.Repeat("x", *valueSize)
	if *fill {
		writeEveryKey(client, value)
		return
	}

	results := measure(client, value)
	// This includes the warm-up, in which the client must adapt its hedge delay to the load.
	results["hedge_percent"] = 100 * float64(attempts.hedges.Load()) / float64(attempts.all.Load())
	check(json.NewEncoder(os.Stdout).Encode(results))
}

func writeEveryKey(client *quorate.Client, value string) {
	concurrently(func(worker int) {
		for number := worker; number < *keys; number += *calls {
			_, err := client.Set(context.Background(), key(number), value)
			check(err)
		}
	})
}

// measure counts the calls that end between the warm-up and the end of the duration.
func measure(client *quorate.Client, value string) map[string]float64 {
	// Discovery begins with the first call and runs in the background. Without this pause, every worker would start
	// at the one given node, and its backlog would reach into the measurement.
	call(client, key(0), value, false)
	time.Sleep(*warmup / 4)

	start := time.Now().Add(*warmup)
	end := start.Add(*duration)
	var mutex sync.Mutex
	var latenciesMs []float64

	concurrently(func(worker int) {
		random := rand.New(rand.NewSource(int64(worker)))
		for {
			began := time.Now()
			call(client, key(random.Intn(*keys)), value, random.Float64() < writeShare)
			ended := time.Now()
			if ended.After(end) {
				return
			}
			if ended.Before(start) {
				continue
			}

			mutex.Lock()
			latenciesMs = append(latenciesMs, ended.Sub(began).Seconds()*1000)
			mutex.Unlock()
		}
	})

	count := len(latenciesMs)
	if count == 0 {
		log.Fatalf("no call ended within %v", *duration)
	}
	sort.Float64s(latenciesMs)
	return map[string]float64{
		"per_second": float64(count) / duration.Seconds(),
		"p50_ms":     latenciesMs[count/2],
		"p99_ms":     latenciesMs[count*99/100],
	}
}

func call(client *quorate.Client, key, value string, isWrite bool) {
	var err error
	if isWrite {
		_, err = client.Set(context.Background(), key, value)
	} else {
		_, err = client.Get(context.Background(), key)
	}

	// A key that has been written expires by the namespace's default TTL.
	if !errors.Is(err, quorate.ErrMiss) {
		check(err)
	}
}

// key returns 16 bytes, as quorate-bench does. The prefix keeps these keys apart from those of other workloads.
func key(number int) string { return fmt.Sprintf("go:%013d", number) }

func concurrently(work func(worker int)) {
	var workers sync.WaitGroup
	for worker := 0; worker < *calls; worker++ {
		workers.Add(1)
		go func(worker int) {
			defer workers.Done()
			work(worker)
		}(worker)
	}
	workers.Wait()
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
