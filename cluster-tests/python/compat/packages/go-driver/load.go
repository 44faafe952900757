// These are the operations that read a key and load it on a miss. A fill lease is the exclusive right to store
// the loaded value.

package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"sort"
	"time"

	"example.com/quorate"
)

var errLoad = errors.New("the origin has failed")

// The limit keeps a burst of loads from using up the file descriptors that the client needs.
var originClient = &http.Client{Transport: &http.Transport{DisableKeepAlives: true, MaxConnsPerHost: 256}}

func (d *driver) loadOptions(r request) quorate.LoadOptions {
	return quorate.LoadOptions{
		TTL:       duration(orElse(r.TTLMs, 0)),
		Tags:      r.Tags,
		AbsentTTL: zeroDisables(r.AbsentTTLMs),
		Refresh:   duration(r.RefreshMs),
		Wait:      zeroDisables(r.WaitMs),
		FailOpen:  r.FailOpen,
		Lease:     duration(d.config.LeaseMs),
		LoadMax:   duration(d.config.LoadMaxMs),
	}
}

func (d *driver) getOrLoad(ctx context.Context, r request) (any, error) {
	options := d.loadOptions(r)

	// JSON does not preserve the type of this value. The scenarios check that a miss returns it in the same
	// form as a hit.
	if r.Lossy {
		value, err := quorate.GetOrLoad(ctx, d.client, string(r.Key), options, func(context.Context) (any, error) {
			_, err := d.load(r)
			return map[int][2]int{1: {1, 2}}, err
		})
		return fmt.Sprintf("%#v", value), err
	}

	value, err := quorate.GetOrLoad(ctx, d.client, string(r.Key), options, func(context.Context) (json.RawMessage, error) {
		return d.load(r)
	})
	if errors.Is(err, quorate.ErrAbsent) {
		return nil, nil
	}
	return value, err
}

func (d *driver) getOrLoadMany(ctx context.Context, r request) (any, error) {
	keys := make([]string, len(r.Keys))
	for i, key := range r.Keys {
		keys[i] = string(key)
	}

	loader := func(_ context.Context, missing []string) (map[string]json.RawMessage, error) {
		return d.loadMany(r.ID, missing)
	}
	return quorate.GetOrLoadMany(ctx, d.client, keys, d.loadOptions(r), loader)
}

// plainGet loads a missing key without a fill lease, which the scenarios use to show the race that a lease prevents.
func (d *driver) plainGet(ctx context.Context, r request) (any, error) {
	var value json.RawMessage
	entry, err := d.client.Get(ctx, string(r.Key))
	if err == nil {
		err = entry.Value.Decode(&value)
	}
	if !errors.Is(err, quorate.ErrMiss) {
		return value, err
	}

	if value, err = d.load(r); err != nil {
		return nil, err
	}
	_, err = d.client.Set(ctx, string(r.Key), value, r.options()...)
	return value, err
}

// zeroDisables converts a duration of the protocol, in which 0 disables a feature, to one in which 0 is the default.
func zeroDisables(ms *int64) time.Duration {
	if ms != nil && *ms == 0 {
		return -1
	}
	return duration(orElse(ms, 0))
}

func (d *driver) load(r request) (json.RawMessage, error) {
	values, err := d.loadMany(r.ID, []string{string(r.Key)})
	if err == nil && values[string(r.Key)] == nil {
		err = quorate.ErrAbsent
	}
	return values[string(r.Key)], err
}

// loadMany fetches keys from the origin, an HTTP server of the test that stands for the application's database. It
// omits the keys that the origin does not have.
func (d *driver) loadMany(id int64, missing []string) (map[string]json.RawMessage, error) {
	keys := make([]key, len(missing))
	for i, text := range missing {
		keys[i] = key(text)
	}
	body, err := json.Marshal(object{"id": id, "keys": keys})
	if err != nil {
		return nil, err
	}
	response, err := originClient.Post(d.config.Origin+"/load", "application/json", bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, errLoad
	}

	var values map[string]json.RawMessage
	if err := json.NewDecoder(response.Body).Decode(&values); err != nil {
		return nil, err
	}
	for key, value := range values {
		if string(value) == "null" {
			delete(values, key)
		}
	}
	return values, nil
}

// hitCost returns the median times of a read and of a hit of GetOrLoad, in microseconds.
func (d *driver) hitCost(ctx context.Context, r request) (any, error) {
	var reads, hits []float64
	for len(reads) == 0 || len(reads) < r.Count {
		start := time.Now()
		if _, err := d.client.Get(ctx, string(r.Key)); err != nil {
			return nil, err
		}
		reads = append(reads, time.Since(start).Seconds()*1e6)

		start = time.Now()
		if _, err := d.getOrLoad(ctx, r); err != nil {
			return nil, err
		}
		hits = append(hits, time.Since(start).Seconds()*1e6)
	}

	sort.Float64s(reads)
	sort.Float64s(hits)
	return object{"get_us": reads[len(reads)/2], "hit_us": hits[len(hits)/2]}, nil
}
