package quorate

import (
	"context"
	"errors"
	"net/http"
	"path"
	"sort"
	"testing"
)

// newCache returns a node whose batch finds the first of three keys, and which grants the leases of the others.
func newCache(t *testing.T) *fakeNode {
	const missed = `{"status":404,"type":"/problems/miss"}`
	batch := respond(200, `{"results":[{"status":200,"version":1,"value":7},`+missed+`,`+missed+`]}`)
	return newNode(t, batch, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Query().Has("fill") {
			missAndLease(w, r)
		} else if r.Method == http.MethodGet {
			miss(w, r)
		}
	})
}

// writesTo returns the method and the key of each request that has a fill token.
func writesTo(node *fakeNode) (writes []string) {
	for _, request := range node.received() {
		if request.header.Get(headerFill) != "" {
			writes = append(writes, request.method+" "+path.Base(request.uri)[:1])
		}
	}
	sort.Strings(writes)
	return writes
}

func TestGetOrLoadManyReadsHitsWithABatchAndLoadsTheRestAtOnce(t *testing.T) {
	node := newCache(t)
	var loads [][]string
	values, err := GetOrLoadMany(background, newClient(t, Options{}, node), []string{"a", "b", "c", "a"}, LoadOptions{},
		func(_ context.Context, missing []string) (map[string]int, error) {
			sort.Strings(missing)
			loads = append(loads, missing)
			return map[string]int{"b": 8}, nil
		})

	succeeds(t, err)
	equal(t, "the values", values, map[string]int{"a": 7, "b": 8})
	equal(t, "the loads", loads, [][]string{{"b", "c"}})
	equal(t, "the fills", writesTo(node), []string{"PUT b", "PUT c"})
	equal(t, "the requests: a batch, and three for each miss", len(node.received()), 7)
}

func TestFailedLoadOfManyKeysReleasesAllLeases(t *testing.T) {
	broken := errors.New("the origin has failed")
	for _, test := range []struct{ returned, expected error }{{broken, broken}, {nil, ErrInvalid}} {
		node := newCache(t)
		_, err := GetOrLoadMany(background, newClient(t, Options{}, node), []string{"a", "b", "c"}, LoadOptions{},
			func(context.Context, []string) (map[string]int, error) {
				return map[string]int{"not requested": 1}, test.returned
			})

		failsWith(t, err, test.expected)
		equal(t, "the releases", writesTo(node), []string{"DELETE b", "DELETE c"})
	}
}
