package quorate

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"path"
	"sort"
	"strconv"
	"strings"
	"testing"
	"time"
)

const grantedResult = `{"status":200,"lease":"granted","fill":12}`

// newCache returns a node in which only the key "a" exists. It takes the handler for /v1/fills.
// A read with ?fill= gets the lease.
func newCache(t *testing.T, fills http.HandlerFunc) *fakeNode {
	batch := respondToEach(func(op sentOp) string {
		if op.Key == "a" {
			return `{"status":200,"version":1,"value":7}`
		}
		return missResult
	})
	return newNode(t, func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/v1/batch":
			batch(w, r)
		case r.URL.Path == "/v1/fills":
			fills(w, r)
		case r.URL.Query().Has("fill"):
			missAndLease(w, r)
		case r.Method == http.MethodGet:
			miss(w, r)
		}
	})
}

// unrenewed has a lease that needs no renewal during a test.
var unrenewed = LoadOptions{Lease: leaseMax}

// grantAll has a result that suits every operation.
var grantAll = respondToEach(func(sentOp) string { return grantedResult })

// leaseTraffic describes the batches for /v1/fills in their order, and then the writes of single keys.
func leaseTraffic(node *fakeNode) (batches []string) {
	var singles []string
	for _, request := range node.received() {
		if request.header.Get(headerFill) != "" {
			singles = append(singles, request.method+" "+path.Base(request.uri)[:1])
		} else if strings.HasPrefix(request.uri, "/v1/fills") {
			var steps []string
			for _, op := range sentOps(request.body) {
				steps = append(steps, op.Op+" "+op.Key)
			}
			batches = append(batches, strings.Join(steps, ", "))
		}
	}
	sort.Strings(singles)
	return append(batches, singles...)
}

// loadB loads the keys, of which the origin has only "b". It also returns the arguments of the loader's calls.
func loadB(t *testing.T, node *fakeNode, keys ...string) (values map[string]int, loads [][]string) {
	values, err := GetOrLoadMany(background, newClient(t, Options{DisableSharedReads: true}, node), keys, unrenewed,
		func(_ context.Context, missing []string) (map[string]int, error) {
			sort.Strings(missing)
			loads = append(loads, missing)
			return map[string]int{"b": 8}, nil
		})
	succeeds(t, err)
	return values, loads
}

func TestGetOrLoadManyReadsAcquiresAndFillsWithOneBatchEach(t *testing.T) {
	node := newCache(t, grantAll)
	values, loads := loadB(t, node, "a", "b", "c", "a")

	equal(t, "the values", values, map[string]int{"a": 7, "b": 8})
	equal(t, "the loads", loads, [][]string{{"b", "c"}})
	equal(t, "the leases", leaseTraffic(node), []string{"acquire b, acquire c", "set b, absent c"})
	equal(t, "the requests", len(node.received()), 3)
}

func TestKeysWithoutALeaseFromTheBatchJoinTheSameLoad(t *testing.T) {
	node := newCache(t, respondToEach(func(op sentOp) string {
		return map[string]string{
			"b": grantedResult, "c": grantedResult, "d": `{"status":200,"lease":"busy"}`,
			"e": `{"status":503,"type":"/problems/no-leader"}`, "f": `{"status":200,"lease":"absent"}`,
		}[op.Key]
	}))
	_, loads := loadB(t, node, "b", "c", "d", "e", "f")

	equal(t, "the loads", loads, [][]string{{"b", "c", "d", "e"}})
	equal(t, "the fills", leaseTraffic(node)[1:], []string{"set b, absent c", "PUT d", "PUT e"})
}

func TestFailedBatchOfLeasesIsNotRepeated(t *testing.T) {
	failures := []http.HandlerFunc{breakConnection, refuse(404, ErrNotFound, ""), refuse(503, ErrNotReady, "")}
	for _, failure := range failures {
		node := newCache(t, failure)
		values, _ := loadB(t, node, "b", "c")

		equal(t, "the values", values, map[string]int{"b": 8})
		equal(t, "the leases", leaseTraffic(node), []string{"acquire b, acquire c", "PUT b", "PUT c"})
	}
}

func TestBatchOfFillsIsRepeatedAfterATransientResultAndDividedAfterARefusal(t *testing.T) {
	reads := respondToEach(func(sentOp) string { return missResult })
	transient := respond(200, `{"results":[{"status":200},{"status":503,"type":"/problems/no-leader"}]}`)
	ended := respondToEach(func(sentOp) string { return `{"status":412,"type":"/problems/version-mismatch"}` })

	node := newNode(t, reads, grantAll, transient, ended)
	loadB(t, node, "b", "c")
	equal(t, "the repeated fills", leaseTraffic(node)[1:], []string{"set b, absent c", "set b, absent c"})

	node = newNode(t, reads, grantAll, refuse(413, ErrTooLarge, ErrNotApplied), respond(200, ""))
	loadB(t, node, "b", "c")
	equal(t, "the divided fills", leaseTraffic(node)[1:], []string{"set b, absent c", "PUT b", "PUT c"})
}

func TestFillsAreDividedBySize(t *testing.T) {
	node := newCache(t, grantAll)
	_, err := GetOrLoadMany(background, newClient(t, Options{}, node), []string{"b", "c", "d", "e"}, unrenewed,
		func(context.Context, []string) (map[string]string, error) {
			large := strings.Repeat("x", 400<<10)
			return map[string]string{"b": large, "c": large, "d": large, "e": large}, nil
		})
	succeeds(t, err)

	fills := leaseTraffic(node)[1:]
	sort.Strings(fills)
	equal(t, "the fills", fills, []string{"set b, set c", "set d, set e"})
}

func TestLeasesAreRenewedInABatchUntilTheyAreRevoked(t *testing.T) {
	renewed := make(chan string, 1000)
	node := newCache(t, respondToEach(func(op sentOp) string {
		if op.Op == "renew" {
			renewed <- op.Key
			if op.Key == "c" {
				return `{"status":412,"type":"/problems/version-mismatch"}`
			}
		}
		return grantedResult
	}))

	options := LoadOptions{Lease: 3 * time.Millisecond}
	_, err := GetOrLoadMany(background, newClient(t, Options{}, node), []string{"b", "c", "d"}, options,
		func(context.Context, []string) (map[string]int, error) {
			equal(t, "the renewals", <-renewed+<-renewed+<-renewed+<-renewed+<-renewed, "bcdbd")
			return nil, nil
		})
	succeeds(t, err)
}

func TestFailedRefreshOfManyKeysReturnsTheCachedValues(t *testing.T) {
	node := newNode(t, respondToEach(func(op sentOp) string {
		return fmt.Sprintf(`{"status":200,"version":1,"value":%s,"expires_in_ms":5}`, strconv.Quote(op.Key))
	}), grantAll)
	values, err := GetOrLoadMany(background, newClient(t, Options{}, node), []string{"b", "c"},
		LoadOptions{Refresh: time.Second, Lease: leaseMax},
		func(context.Context, []string) (map[string]string, error) { return nil, errors.New("broken") })

	succeeds(t, err)
	equal(t, "the values", values, map[string]string{"b": "b", "c": "c"})
	equal(t, "the leases", leaseTraffic(node), []string{"acquire b, acquire c", "release b, release c"})
}

func TestFailedLoadOfManyKeysReleasesAllLeases(t *testing.T) {
	broken := errors.New("the origin has failed")
	for _, test := range []struct{ returned, expected error }{{broken, broken}, {nil, ErrInvalid}} {
		node := newCache(t, grantAll)
		_, err := GetOrLoadMany(background, newClient(t, Options{}, node), []string{"a", "b", "c"}, unrenewed,
			func(context.Context, []string) (map[string]int, error) {
				return map[string]int{"not requested": 1}, test.returned
			})

		failsWith(t, err, test.expected)
		equal(t, "the releases", leaseTraffic(node)[1:], []string{"release b, release c"})
	}
}

func TestErrAbsentFromALoaderOfManyKeysCachesNothing(t *testing.T) {
	node := newCache(t, grantAll)
	_, err := GetOrLoadMany(background, newClient(t, Options{}, node), []string{"b", "c"}, unrenewed,
		func(context.Context, []string) (map[string]int, error) {
			return nil, fmt.Errorf("finding c: %w", ErrAbsent)
		})

	failsWith(t, err, ErrInvalid)
	equal(t, "the releases", leaseTraffic(node)[1:], []string{"release b, release c"})
}

func TestLeasesThatArriveAfterACancellationAreReleased(t *testing.T) {
	ctx, cancel := context.WithCancel(background)
	defer cancel()
	returned, released := make(chan struct{}), make(chan string, 3)

	acquire := respondToEach(func(op sentOp) string {
		cancel()
		<-returned
		if op.Key == "c" {
			return `{"status":200,"lease":"busy"}`
		}
		return grantedResult
	})
	release := respondToEach(func(op sentOp) string {
		released <- op.Op + " " + op.Key
		return `{"status":200}`
	})
	node := newNode(t, respondToEach(func(sentOp) string { return missResult }), acquire, release)

	_, err := GetOrLoadMany(ctx, newClient(t, Options{}, node), []string{"b", "c", "d"}, unrenewed,
		func(context.Context, []string) (map[string]int, error) { return nil, errors.New("the loader has run") })
	close(returned)
	failsWith(t, err, context.Canceled)

	for _, expected := range []string{"release b", "release d"} {
		select {
		case operation := <-released:
			equal(t, "the operation", operation, expected)
		case <-time.After(10 * time.Second):
			t.Fatalf("the node has not received %q", expected)
		}
	}
}
