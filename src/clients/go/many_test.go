package quorate

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"testing"
)

const (
	hitResult      = `{"status":200,"version":1,"value":"v","deleted":true}`
	missResult     = `{"status":404,"type":"/problems/miss"}`
	tooLargeResult = `{"status":413,"type":"/problems/too-large","outcome":"not_applied"}`
	quotaResult    = `{"status":507,"type":"/problems/quota-exceeded","outcome":"not_applied"}`
)

// serveBatch responds to a batch with the result that the function returns for each position.
func serveBatch(result func(position int) string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		var body struct{ Operations []json.RawMessage }
		json.NewDecoder(r.Body).Decode(&body)

		results := make([]string, len(body.Operations))
		for i := range results {
			results[i] = result(i)
		}
		fmt.Fprintf(w, `{"results":[%s]}`, strings.Join(results, ","))
	}
}

// firstThen serves the first operation of each batch with one result, and the others with another.
func firstThen(first, others string) http.HandlerFunc {
	return serveBatch(func(position int) string {
		if position == 0 {
			return first
		}
		return others
	})
}

var allHits = firstThen(hitResult, hitResult)

func numberedKeys(count int) []string {
	keys := make([]string, count)
	for i := range keys {
		keys[i] = strconv.Itoa(i)
	}
	return keys
}

func (n *fakeNode) batchSizes() (sizes []int) {
	for _, request := range n.received() {
		sizes = append(sizes, strings.Count(request.body, `"op":`))
	}
	return sizes
}

func TestGetManyDividesItsKeysAndOmitsMisses(t *testing.T) {
	node := newNode(t, firstThen(missResult, hitResult))
	entries, err := newClient(t, Options{}, node).GetMany(background, numberedKeys(2002))
	succeeds(t, err)

	equal(t, "the batches", node.batchSizes(), []int{1000, 1000, 2})
	equal(t, "the hits", len(entries), 1999)
	equal(t, "the last value", entries["2001"].Value.String(), "v")
}

func TestGetManyRepeatsTheReadsThatDidNotFitIntoTheResponse(t *testing.T) {
	node := newNode(t, firstThen(hitResult, tooLargeResult))
	entries, err := newClient(t, Options{}, node).GetMany(background, numberedKeys(3))
	succeeds(t, err)
	equal(t, "the batches", node.batchSizes(), []int{3, 2, 1})
	equal(t, "the hits", len(entries), 3)

	node = newNode(t, firstThen(tooLargeResult, tooLargeResult))
	_, err = newClient(t, Options{}, node).GetMany(background, numberedKeys(3))
	failsWith(t, err, ErrTooLarge)
}

func TestSetManyLimitsTheBytesOfABatch(t *testing.T) {
	node := newNode(t, allHits)
	// JSON needs six bytes for each of these characters.
	escaped := strings.Repeat("\x01", batchBytesMax/15)
	values := map[string]any{"a": strings.Repeat("x", batchBytesMax), "b": escaped, "c": escaped, "d": escaped}

	succeeds(t, newClient(t, Options{}, node).SetMany(background, values))
	equal(t, "the batches", node.batchSizes(), []int{1, 2, 1})
}

func TestBatchThatIsRefusedAsTooLargeIsHalvedUnlessItMayBeApplied(t *testing.T) {
	tooLarge := refuse(413, ErrTooLarge, ErrNotApplied)
	node := newNode(t, tooLarge, allHits)
	deleted, err := newClient(t, Options{}, node).DeleteMany(background, numberedKeys(4))
	succeeds(t, err)
	equal(t, "the deleted keys", deleted, 4)
	equal(t, "the batches", node.batchSizes(), []int{4, 2, 2})

	node = newNode(t, breakConnection, tooLarge, allHits)
	_, err = newClient(t, Options{}, node).DeleteMany(background, numberedKeys(4))
	failsWith(t, err, ErrTooLarge, ErrUnknownOutcome)
}

func TestManyWritesAreNotAppliedOnlyIfNoneWas(t *testing.T) {
	type script = []http.HandlerFunc
	const expired = `{"status":410,"type":"/problems/request-expired"}`

	for name, test := range map[string]struct {
		script  script
		outcome Outcome
	}{
		"all refused":      {script{firstThen(quotaResult, quotaResult)}, ErrNotApplied},
		"request refused":  {script{refuse(507, ErrQuotaExceeded, ErrNotApplied)}, ErrNotApplied},
		"later success":    {script{firstThen(quotaResult, hitResult)}, ErrUnknownOutcome},
		"later unknown":    {script{firstThen(quotaResult, expired)}, ErrUnknownOutcome},
		"an earlier batch": {script{allHits, refuse(507, ErrQuotaExceeded, ErrNotApplied)}, ErrUnknownOutcome},
	} {
		t.Run(name, func(t *testing.T) {
			node := newNode(t, test.script...)
			_, err := newClient(t, Options{}, node).DeleteMany(background, numberedKeys(2001))
			failsWith(t, err, ErrQuotaExceeded, test.outcome)
			equal(t, "the batches", len(node.received()), len(test.script))
		})
	}
}

func TestSetManySendsNothingIfAValueIsInvalidOrThereIsNone(t *testing.T) {
	node := newNode(t, allHits)
	client := newClient(t, Options{}, node)
	values := map[string]any{"a": strings.Repeat("x", batchBytesMax), "b": 1, "c": "\xff"}

	failsWith(t, client.SetMany(background, values), ErrInvalid, ErrNotApplied)
	succeeds(t, client.SetMany(background, nil))
	equal(t, "the batches", len(node.received()), 0)
}
