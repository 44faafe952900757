package quorate_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"example.com/quorate"
)

// Most examples need a cluster, so `go test` only compiles them.
var (
	ctx    = context.Background()
	client *quorate.Client
)

type User struct {
	Name string `json:"name"`
}

func ExampleNew() {
	client, err := quorate.New(quorate.Options{
		Endpoints: []string{"node1", "node2:7071", "https://cache.example.com/quorate/"},
		Token:     quorate.NewToken(os.Getenv("QUORATE_TOKEN")),
	})
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close()

	fmt.Println(client)
	// Output: quorate.Client(http://node1:7070 http://node2:7071 https://cache.example.com/quorate, namespace "default")
}

func ExampleClient_Get() {
	entry, err := client.Get(ctx, "user:42")
	if errors.Is(err, quorate.ErrMiss) {
		fmt.Println("there is no such user")
		return
	} else if err != nil {
		log.Fatal(err)
	}

	var user User
	if err := entry.Value.Decode(&user); err != nil {
		log.Fatal(err)
	}
	fmt.Println(user.Name, entry.Version, entry.TTL)
}

func ExampleClient_Set() {
	_, err := client.Set(ctx, "user:42", User{"Ann"}, quorate.TTL(time.Hour), quorate.IfAbsent())
	switch {
	case errors.Is(err, quorate.ErrUnknownOutcome):
		fmt.Println("the user may have been stored")
	case errors.Is(err, quorate.ErrVersionMismatch):
		fmt.Println("the user exists")
	case err != nil:
		fmt.Println("the user was not stored:", err)
	}
}

func ExampleClient_CompareAndSwap() {
	for swapped := false; !swapped; {
		entry, err := client.Get(ctx, "greeting")
		if err != nil {
			log.Fatal(err)
		}

		_, swapped, err = client.CompareAndSwap(ctx, "greeting", entry.Version, entry.Value.String()+"!")
		if err != nil {
			log.Fatal(err)
		}
	}
}

func ExampleClient_Increment() {
	// Only the first increment of each minute sets the TTL, so this is a rate limiter with a fixed window.
	requests, err := client.Increment(ctx, "rate:ann", 1, quorate.TTL(time.Minute))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("allowed:", requests <= 100)
}

func ExampleClient_Batch() {
	results, err := client.Batch(ctx, quorate.OpGet("user:1"), quorate.OpGet("user:2"))
	if err != nil {
		log.Fatal(err)
	}
	for _, result := range results {
		fmt.Println(result.Key, result.Value, result.Err)
	}
}

func ExampleClient_Txn() {
	result, err := client.Txn(ctx, quorate.Txn{
		If:   []quorate.Comparison{quorate.Missing("seat:7")},
		Then: []quorate.Op{quorate.OpSet("seat:7", "ann"), quorate.OpIncrement("seats:sold", 1)},
		Else: []quorate.Op{quorate.OpGet("seat:7")},
	})
	if err != nil {
		log.Fatal(err)
	}
	if !result.Succeeded {
		fmt.Println("the seat belongs to", result.Results[0].Value)
	}
}

func ExampleClient_Scan() {
	scanner := client.Scan(ctx, quorate.ScanOptions{Prefix: "user:"})
	for scanner.Next() {
		fmt.Println(scanner.Entry().Key, scanner.Entry().Value)
	}
	if err := scanner.Err(); err != nil {
		log.Fatal(err)
	}
}

func ExampleClient_Watch() {
	watcher, err := client.Watch(ctx, "config:")
	if err != nil {
		log.Fatal(err)
	}
	defer watcher.Close()

	for watcher.Next() {
		switch event := watcher.Event(); event.Type {
		case quorate.EventReset, quorate.EventInvalidate:
			fmt.Println("all keys must be read again")
		default:
			fmt.Println(event.Type, event.Key, event.Value)
		}
	}
	if err := watcher.Err(); err != nil {
		log.Fatal(err)
	}
}

func ExampleClient_Lock() {
	lock, err := client.Lock(ctx, "nightly", 30*time.Second, 10*time.Second)
	if errors.Is(err, quorate.ErrLocked) {
		fmt.Println("another process runs the job")
		return
	} else if err != nil {
		log.Fatal(err)
	}

	// The lock's context stops the work if the lock is lost, and the cluster refuses a fenced write after a loss.
	if _, err := lock.Set(lock.Context(), "report", "7 rows"); err != nil {
		log.Print(err)
	}
	if err := lock.Release(ctx); err != nil {
		log.Print(err)
	}
}

func ExampleGetOrLoad() {
	database := map[int]User{42: {"Ann"}}
	options := quorate.LoadOptions{TTL: 5 * time.Minute, Tags: []string{"user:42"}}

	user, err := quorate.GetOrLoad(ctx, client, "profile:42", options, func(context.Context) (User, error) {
		if user, ok := database[42]; ok {
			return user, nil
		}
		return User{}, quorate.ErrAbsent
	})
	fmt.Println(user, err)

	// Change the database first, and then invalidate.
	database[42] = User{"Anna"}
	if err := client.InvalidateTags(ctx, "user:42"); err != nil {
		log.Fatal(err)
	}
}

func ExampleClient_AddVoter() {
	const group, node = 1, 4
	if err := client.AddVoter(ctx, group, node); err != nil {
		log.Fatal(err)
	}

	members, err := client.Voters(ctx, group)
	fmt.Println(members.Voters, err)
}
