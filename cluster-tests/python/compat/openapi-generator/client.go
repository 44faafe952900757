// Uses the client that test_openapi_generator.py has generated. The argument is the URL of a node.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"reflect"

	"quorate"
)

const ns = "default"

// This number does not fit into 32 bits.
const large = int64(1) << 40

var ctx = context.Background()

func expect(actual, expected any) {
	if !reflect.DeepEqual(actual, expected) {
		panic(fmt.Sprintf("expected %#v, got %#v", expected, actual))
	}
}

func must[T any](body T, response *http.Response, err error) T {
	if err != nil {
		panic(err)
	}
	return body
}

func problem[T any](body T, response *http.Response, err error) quorate.Problem {
	var refusal *quorate.GenericOpenAPIError
	expect(errors.As(err, &refusal), true)
	return refusal.Model().(quorate.Problem)
}

func compareAndSwap(entries *quorate.EntriesAPIService) {
	const key = "go/a b"
	value := quorate.NewValueBody()
	value.SetValue("Ann")
	value.SetTtlMs(60_000)
	set := entries.SetEntry(ctx, ns, key).SetBody(quorate.ValueBodyAsSetBody(value))

	written := must(set.IfNoneMatch("*").Execute())
	entry := must(entries.GetEntry(ctx, ns, key).Execute())
	expect([]any{entry.GetKey(), entry.Value, entry.Version}, []any{key, "Ann", written.Version})
	expect(written.GetExpiresInMs(), int64(60_000))

	swap := set.IfMatch(fmt.Sprintf(`"%d"`, entry.Version))
	swapped := must(swap.Execute())
	refused := problem(swap.Execute())
	expect(refused.GetCurrentVersion(), swapped.Version)

	expect(must(entries.DeleteEntry(ctx, ns, key).Execute()).Deleted, true)
	expect(problem(entries.GetEntry(ctx, ns, key).Execute()).Type, "/problems/miss")
}

func largeCounter(entries *quorate.EntriesAPIService) {
	incr := quorate.NewIncrBody("incr")
	incr.SetInit(large)
	incr.SetBy(large)

	counted := must(entries.PatchEntry(ctx, ns, "go/counter").PatchBody(quorate.IncrBodyAsPatchBody(incr)).Execute())
	expect(counted.GetValue(), 2*large)
}

func batchAndTransaction(entries *quorate.EntriesAPIService) {
	set := quorate.NewSetOperation("set")
	set.SetKey("go/batch")
	set.SetValue("first")
	set.SetIfAbsent(true)
	set.SetTtlMs(60_000)
	create := quorate.SetOperationAsKeyOperation(set)

	batch := quorate.NewBatchBody([]quorate.KeyOperation{create, create})
	results := must(entries.Batch(ctx).BatchBody(*batch).Execute()).Results
	expect(results[0].Success.GetExpiresInMs(), int64(60_000))
	expect(results[1].Problem.Type, "/problems/version-mismatch")

	get := quorate.NewGetOperation("get")
	get.SetKey("go/batch")
	txn := quorate.TxnBody{
		Compare: []quorate.Comparison{{Key: get.Key, Version: &results[0].Success.Version}},
		Then:    []quorate.KeyOperation{quorate.GetOperationAsKeyOperation(get)},
	}
	expect(must(entries.Txn(ctx).TxnBody(txn).Execute()).Results[0].Success.Value, "first")
	expect(len(must(entries.Scan(ctx, ns).Prefix("go/batch").Values("true").Execute()).Entries), 1)
}

func rawValue(entries *quorate.EntriesAPIService) {
	file := must(entries.GetBytes(ctx, ns, "go/batch").Execute())
	defer os.Remove(file.Name())

	bytes, err := io.ReadAll(file)
	expect([]any{string(bytes), err}, []any{"first", nil})
}

func lock(locks *quorate.LocksAPIService) {
	taken := must(locks.TakeLock(ctx, ns, "go").LockBody(*quorate.NewLockBody("owner", 60_000)).Execute())
	expect(must(locks.GetLock(ctx, ns, "go").Execute()).Fence, taken.Fence)
	must(locks.ReleaseLock(ctx, ns, "go").Owner("owner").Execute())
}

// The client refuses a response with an undescribed field, or with a number that does not fit its type.
func administration(client *quorate.APIClient) {
	must(client.ClusterAPI.ShowCluster(ctx).Execute())
	must(client.ClusterAPI.ShowNode(ctx, 1).Execute())
	must(client.ClusterAPI.ShowSettings(ctx).Execute())
	must(client.ClusterAPI.ShowHistory(ctx).Execute())
	must(client.ClusterAPI.ShowRebalancing(ctx).Execute())
	must(client.ClusterAPI.ListEvents(ctx).Execute())
	must(client.ClusterAPI.VerifyCluster(ctx).Execute())
	must(client.ClusterAPI.ListOperations(ctx).Execute())
	must(client.GroupsAPI.ListGroups(ctx).Execute())
	must(client.GroupsAPI.ShowGroup(ctx, 1).Execute())
	must(client.NamespacesAPI.ListNamespaces(ctx).Execute())
	expect(must(client.GroupsAPI.ListVoters(ctx, 1).Execute()).Voters, []int64{1})
}

func main() {
	configuration := quorate.NewConfiguration()
	configuration.Servers = quorate.ServerConfigurations{{URL: os.Args[1]}}
	client := quorate.NewAPIClient(configuration)

	compareAndSwap(client.EntriesAPI)
	largeCounter(client.EntriesAPI)
	batchAndTransaction(client.EntriesAPI)
	rawValue(client.EntriesAPI)
	lock(client.LocksAPI)
	administration(client)
	expect(must(client.RedisAPI.Redis(ctx).RequestBody([]string{"GET", "go/batch"}).Execute()).Result, "first")
}
