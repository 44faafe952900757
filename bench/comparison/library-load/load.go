// Command library-load-go is the load program of `bench/compare --libraries` for Go. libraries.py defines its interface.
package main

import (
	"context"
	"encoding/json"
	"log"
	"math/rand/v2"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"example.com/quorate"
	"github.com/redis/go-redis/v9"
)

type settings struct {
	Official   bool     `json:"official"`
	Endpoints  []string `json:"endpoints"`
	Prefix     string   `json:"prefix"`
	Keys       int      `json:"keys"`
	ValueBytes int      `json:"value_bytes"`
	Fill       bool     `json:"fill"`
	Callers    int      `json:"callers"`
	WriteShare float64  `json:"write_share"`
	WarmupS    float64  `json:"warmup_s"`
	DurationS  float64  `json:"duration_s"`
}

type client interface {
	get(ctx context.Context, key string) (string, error)
	set(ctx context.Context, key, value string) error
}

type officialClient struct{ *quorate.Client }

func (c officialClient) get(ctx context.Context, key string) (string, error) {
	entry, err := c.Get(ctx, key)
	return entry.Value.String(), err
}

func (c officialClient) set(ctx context.Context, key, value string) error {
	_, err := c.Set(ctx, key, value)
	return err
}

type redisClient struct{ *redis.Client }

func (c redisClient) get(ctx context.Context, key string) (string, error) {
	return c.Get(ctx, key).Result()
}

func (c redisClient) set(ctx context.Context, key, value string) error {
	return c.Set(ctx, key, value, 0).Err()
}

func connect(s settings) client {
	if !s.Official {
		return redisClient{redis.NewClient(&redis.Options{Addr: s.Endpoints[0]})}
	}
	official, err := quorate.New(quorate.Options{Endpoints: s.Endpoints})
	check(err)
	return officialClient{official}
}

type load struct {
	settings
	client       client
	keys, values []string
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("expected the settings as JSON")
	}
	var l load
	check(json.Unmarshal([]byte(os.Args[1]), &l.settings))
	for number := range l.Keys {
		key := l.Prefix + strconv.Itoa(number)
		l.keys = append(l.keys, key)
		l.values = append(l.values, key+strings.Repeat("x", max(0, l.ValueBytes-len(key))))
	}
	l.client = connect(l.settings)

	if l.Fill {
		l.concurrently(l.fill)
		return
	}

	warmupCalls := l.run(l.WarmupS)
	started, cpuBefore := time.Now(), cpuTime()
	calls := l.run(l.DurationS)
	check(json.NewEncoder(os.Stdout).Encode(map[string]any{
		"warmup_calls": warmupCalls,
		"calls":        calls,
		"elapsed_s":    time.Since(started).Seconds(),
		"cpu_s":        (cpuTime() - cpuBefore).Seconds(),
	}))
}

func (l *load) fill(caller int) {
	for number := caller; number < l.Keys; number += l.Callers {
		l.write(number)
	}
}

// run returns the number of calls.
func (l *load) run(seconds float64) int64 {
	end := time.Now().Add(time.Duration(seconds * float64(time.Second)))
	var total atomic.Int64
	l.concurrently(func(int) {
		var calls int64
		for ; time.Now().Before(end); calls++ {
			if number := rand.IntN(l.Keys); rand.Float64() < l.WriteShare {
				l.write(number)
			} else {
				l.read(number)
			}
		}
		total.Add(calls)
	})
	return total.Load()
}

func (l *load) write(number int) {
	check(l.client.set(context.Background(), l.keys[number], l.values[number]))
}

func (l *load) read(number int) {
	value, err := l.client.get(context.Background(), l.keys[number])
	check(err)
	if value != l.values[number] {
		log.Fatalf("a read of %s did not return its value", l.keys[number])
	}
}

func (l *load) concurrently(work func(caller int)) {
	var callers sync.WaitGroup
	for caller := range l.Callers {
		callers.Go(func() { work(caller) })
	}
	callers.Wait()
}

func cpuTime() time.Duration {
	var usage syscall.Rusage
	check(syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
