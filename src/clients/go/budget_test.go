package quorate

import (
	"testing"
	"time"
)

// takeAll returns how many hedges the budget allows now. A hedge is an extra attempt of a call whose
// earlier attempts are silent. The budget allows 10, plus one for each call in flight, and earns another
// with every 10 calls. A forced hedge is one that is sent although the budget is empty.
func takeAll(budget *hedgeBudget) (hedges int) {
	for budget.take() {
		hedges++
	}
	return hedges
}

func TestEveryCallInFlightCanHedge(t *testing.T) {
	var budget hedgeBudget
	for i := 0; i < 200; i++ {
		budget.startCall()
	}
	equal(t, "the burst", takeAll(&budget), 210)

	budget.refund(3)
	equal(t, "the hedges after a refund", takeAll(&budget), 3)
}

func TestSlowClusterGetsATenthMoreRequests(t *testing.T) {
	var budget hedgeBudget
	hedges := 0
	for i := 0; i < 1001; i++ {
		budget.startCall()
		hedges += takeAll(&budget)
		budget.endCall()
	}
	// The first call has a burst of 10 + 1, and the other 1000 earn 100.
	equal(t, "the hedges", hedges, 11+100)
}

func TestOneHedgeIsForcedInEachDelay(t *testing.T) {
	var budget hedgeBudget
	now := time.Now()
	equal(t, "the first", budget.force(now, time.Second), true)
	equal(t, "one within the delay", budget.force(now.Add(time.Second-1), time.Second), false)
	equal(t, "one after the delay", budget.force(now.Add(time.Second), time.Second), true)
}

func TestEmptyBudgetDelaysAHedgeWithoutFailingTheCall(t *testing.T) {
	silent, healthy := newNode(t, staySilent), newNode(t, respond(200, counterResponse))
	client := newClient(t, Options{Timeout: 2 * time.Second, HedgeDelay: 10 * time.Millisecond}, silent, healthy)
	client.budget.debt = 1_000_000

	_, err := client.Get(background, "n")
	succeeds(t, err)
	// The hedge has only bypassed a silent node, so it has added no load, and its success clears the debt.
	equal(t, "the debt after a forced hedge that was free", client.budget.debt, 0)
}
