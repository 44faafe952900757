// The driver executes the scenarios' requests with the Go client: `driver CONFIG`, with JSON lines on stdio. The
// README of the parent directory describes the protocol.
package main

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"sync"
	"time"

	"example.com/quorate"
)

// config is the argument CONFIG. Origin is the URL of the test's server from which missing keys are loaded.
// The other fields are options of the client or of its GetOrLoad.
type config struct {
	Origin         string   `json:"origin"`
	Endpoints      []string `json:"endpoints"`
	Namespace      string   `json:"namespace"`
	Token          string   `json:"token"`
	CAFile         string   `json:"ca_file"`
	CertFile       string   `json:"cert_file"`
	KeyFile        string   `json:"key_file"`
	Discovery      bool     `json:"discovery"`
	TimeoutMs      int64    `json:"timeout_ms"`
	HedgeDelayMs   int64    `json:"hedge_delay_ms"`
	MaxConnections *int     `json:"max_connections"`
	LeaseMs        int64    `json:"lease_ms"`
	LoadMaxMs      int64    `json:"load_max_ms"`
	ShareReads     *bool    `json:"share_reads"`
	AttemptHook    bool     `json:"attempt_hook"`
}

type driver struct {
	config  config
	options quorate.Options
	client  *quorate.Client
	// handles has the locks, the watches and the functions that cancel a wait, by the id of the request that has
	// created them.
	handles sync.Map

	attemptsMutex sync.Mutex
	attempts      []object
}

func (d *driver) recordAttempt(attempt quorate.Attempt) {
	d.attemptsMutex.Lock()
	defer d.attemptsMutex.Unlock()
	d.attempts = append(d.attempts, attemptReply(attempt))
}

func (d *driver) recordedAttempts() []object {
	d.attemptsMutex.Lock()
	defer d.attemptsMutex.Unlock()
	return append([]object{}, d.attempts...)
}

func newDriver(text string) (*driver, error) {
	d := &driver{}
	if err := json.Unmarshal([]byte(text), &d.config); err != nil {
		return nil, err
	}

	d.options = quorate.Options{
		Endpoints:  d.config.Endpoints,
		Namespace:  d.config.Namespace,
		Token:      quorate.NewToken(d.config.Token),
		Discovery:  d.config.Discovery,
		Timeout:    duration(d.config.TimeoutMs),
		HedgeDelay: duration(d.config.HedgeDelayMs),
	}
	d.options.DisableSharedReads = d.config.ShareReads != nil && !*d.config.ShareReads
	if d.config.AttemptHook {
		d.options.OnAttempt = d.recordAttempt
	}
	if limit := d.config.MaxConnections; limit != nil && *limit == 0 {
		return nil, errors.New("max_connections is 0, which Options.MaxConnections would take for the default")
	} else if limit != nil {
		d.options.MaxConnections = *limit
	}

	if d.config.CAFile != "" {
		certificates, err := os.ReadFile(d.config.CAFile)
		if err != nil {
			return nil, err
		}
		d.options.TLS = &tls.Config{RootCAs: x509.NewCertPool()}
		if !d.options.TLS.RootCAs.AppendCertsFromPEM(certificates) {
			return nil, fmt.Errorf("%s contains no certificate", d.config.CAFile)
		}
	} else if d.config.CertFile != "" {
		certificate, err := tls.LoadX509KeyPair(d.config.CertFile, d.config.KeyFile)
		if err != nil {
			return nil, err
		}
		d.options.TLS = &tls.Config{Certificates: []tls.Certificate{certificate}}
	}

	var err error
	d.client, err = quorate.New(d.options)
	return d, err
}

// executeCopies executes the request r.Copies times concurrently, and returns the list of results, or the
// error of the first copy that has failed. Without Copies, it returns the result of one execution.
func (d *driver) executeCopies(r request) (any, error) {
	if r.Copies == 0 {
		return d.execute(r)
	}

	results, failures := make([]any, r.Copies), make([]error, r.Copies)
	var copies sync.WaitGroup
	for i := range results {
		copies.Add(1)
		go func(i int) {
			defer copies.Done()
			results[i], failures[i] = d.execute(r)
		}(i)
	}
	copies.Wait()

	for _, err := range failures {
		if err != nil {
			return nil, err
		}
	}
	return results, nil
}

func duration(ms int64) time.Duration { return time.Duration(ms) * time.Millisecond }

// openPoller makes the runtime open the three descriptors of its network poller now. It would otherwise do that at the
// first dial, and the tests that count descriptors would take them for a leak.
func openPoller() {
	if reader, writer, err := os.Pipe(); err == nil {
		reader.Close()
		writer.Close()
	}
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: driver CONFIG")
	}
	d, err := newDriver(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}

	openPoller()

	var outputMutex sync.Mutex
	output := json.NewEncoder(os.Stdout)
	send := func(reply object) {
		outputMutex.Lock()
		defer outputMutex.Unlock()
		if err := output.Encode(reply); err != nil {
			log.Fatal(err)
		}
	}
	send(object{"ready": true})

	input := json.NewDecoder(os.Stdin)
	for {
		var r request
		if err := input.Decode(&r); errors.Is(err, io.EOF) {
			return
		} else if err != nil {
			log.Fatal(err)
		}

		go func() {
			result, err := d.executeCopies(r)
			reply := replyOf(r.Op, result, err)
			reply["id"] = r.ID
			send(reply)
		}()
	}
}
