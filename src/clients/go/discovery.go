// This file implements Options.Discovery. The client reads the cluster's topology in the background, so that a call can
// prefer the nodes that store its key. A given endpoint is one of Options.Endpoints. Any other address is discovered,
// and gets neither calls nor the token until it has shown the id of this cluster.

package quorate

import (
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// topologyBody is the response of GET /v1/topology.
type topologyBody struct {
	ClusterID string `json:"cluster_id"`
	Nodes     []struct {
		ID  uint64 `json:"id"`
		URL string `json:"url"`
	} `json:"nodes"`
	Groups []topologyGroup `json:"groups"`
	Slots  []struct {
		First int    `json:"first"`
		Last  int    `json:"last"`
		Group uint32 `json:"group"`
	} `json:"slots"`
}

type topologyGroup struct {
	ID       uint32   `json:"id"`
	Leader   *uint64  `json:"leader"`
	Replicas []uint64 `json:"replicas"`
}

func (t topologyBody) isComplete() bool { return t.ClusterID != "" && isPrintableASCII(t.ClusterID) }

// topology is what the client has learnt about the cluster. It is replaced as a whole, and never changed.
type topology struct {
	topologyBody
	// hosts has the nodes whose URLs are acceptable, by node id. allHosts also has the given ones.
	hosts          map[uint64]*host
	allHosts       []*host
	everyNodeLeads bool
}

// discovery keeps the topology, and schedules its refreshes.
type discovery struct {
	topology atomic.Pointer[topology]
	// sawFault is set when an endpoint has failed or been silent, because leaders may then change.
	sawFault atomic.Bool

	mutex        sync.Mutex
	isRefreshing bool
	lastRefresh  time.Time
}

// refreshTopologyIfDue starts a refresh in the background. Calls trigger it, so an idle client sends nothing.
func (c *Client) refreshTopologyIfDue() {
	if !c.options.Discovery {
		return
	}
	d := &c.discovery
	d.mutex.Lock()
	defer d.mutex.Unlock()

	interval := topologyInterval
	if d.sawFault.Load() {
		interval = topologyFaultInterval
	}
	if d.isRefreshing || time.Since(d.lastRefresh) < interval {
		return
	}

	d.isRefreshing, d.lastRefresh = true, time.Now()
	d.sawFault.Store(false)
	go func() {
		c.refreshTopology()

		d.mutex.Lock()
		defer d.mutex.Unlock()
		d.isRefreshing = false
	}()
}

func (c *Client) refreshTopology() {
	r := newRequest(classRead, http.MethodGet, "/v1/topology")
	r.isBackground = true

	// After a failure the client keeps what it knows, and the given endpoints serve in any case.
	if body, err := fetch[topologyBody](c.lifetime, c, r); err == nil {
		previous, next := c.hosts(), c.newTopology(body)
		c.discovery.topology.Store(next)
		for _, h := range previous {
			if !contains(next.allHosts, h) {
				h.remove()
			}
		}
	}

	var verifications sync.WaitGroup
	for _, h := range c.hosts() {
		if h.clusterID != "" {
			verifications.Add(1)
			go func(h *host) {
				defer verifications.Done()
				c.verify(h)
			}(h)
		}
	}
	verifications.Wait()
}

func (c *Client) newTopology(body topologyBody) *topology {
	// An address that is already known keeps its state, and a given endpoint needs no verification.
	known := map[string]*host{}
	if previous := c.discovery.topology.Load(); previous != nil && previous.ClusterID == body.ClusterID {
		for _, h := range previous.hosts {
			known[h.base] = h
		}
	}
	needsTLS := false
	for _, given := range c.given {
		known[given.base] = given
		needsTLS = needsTLS || strings.HasPrefix(given.base, "https:")
	}

	leaders := map[uint64]bool{}
	for _, group := range body.Groups {
		if group.Leader != nil {
			leaders[*group.Leader] = true
		}
	}

	next := &topology{topologyBody: body, hosts: map[uint64]*host{}, everyNodeLeads: true}
	next.allHosts = append(next.allHosts, c.given...)
	for _, node := range body.Nodes {
		next.everyNodeLeads = next.everyNodeLeads && leaders[node.ID]

		base, err := parseEndpoint(node.URL, "http")
		if err != nil || (needsTLS && !strings.HasPrefix(base, "https:")) {
			continue
		}
		if known[base] == nil {
			known[base] = c.newHost(base, body.ClusterID)
		}
		next.hosts[node.ID] = known[base]
		if !contains(next.allHosts, known[base]) {
			next.allHosts = append(next.allHosts, known[base])
		}
	}
	return next
}

// verify probes the addresses of a discovered host that have not shown the cluster's id yet.
func (c *Client) verify(h *host) {
	if len(h.endpoints()) == 0 {
		h.name.awaitLookup(verificationTimeout, c.lifetime.Done())
	}

	var probes sync.WaitGroup
	for _, e := range h.endpoints() {
		if !e.isTrusted() && e.claimProbe() {
			probes.Add(1)
			go func(e *endpoint) {
				defer probes.Done()
				e.probe(verificationTimeout)
			}(e)
		}
	}
	probes.Wait()
}

// hosts returns the given hosts and the discovered ones.
func (c *Client) hosts() []*host {
	if known := c.discovery.topology.Load(); known != nil {
		return known.allHosts
	}
	return c.given
}

func contains[T comparable](items []T, wanted T) bool {
	for _, item := range items {
		if item == wanted {
			return true
		}
	}
	return false
}

// preference returns the hosts in the order in which a call for this key, or for none, prefers them.
func (c *Client) preference(key *string) []*host {
	known := c.discovery.topology.Load()
	if known == nil {
		return c.given
	}

	var nodes []uint64
	if group := known.groupOf(key); group != nil {
		// If some nodes lead no group, sending every call to a leader would leave those nodes idle.
		if known.everyNodeLeads && group.Leader != nil {
			nodes = append(nodes, *group.Leader)
		}
		nodes = append(nodes, group.Replicas...)
		shuffle(nodes[len(nodes)-len(group.Replicas):])
	}
	for _, node := range known.Nodes {
		nodes = append(nodes, node.ID)
	}
	shuffle(nodes[len(nodes)-len(known.Nodes):])

	var order []*host
	add := func(h *host) {
		if h != nil && !contains(order, h) {
			order = append(order, h)
		}
	}
	for _, node := range nodes {
		add(known.hosts[node])
	}
	for _, given := range c.given {
		add(given)
	}
	return order
}

func (t *topology) groupOf(key *string) *topologyGroup {
	if key == nil {
		return nil
	}

	slot := slotOf(*key)
	for _, span := range t.Slots {
		if slot < span.First || slot > span.Last {
			continue
		}
		for i := range t.Groups {
			if t.Groups[i].ID == span.Group {
				return &t.Groups[i]
			}
		}
	}
	return nil
}

// slotOf hashes a key as Redis Cluster does: with CRC16 (XMODEM) of the key, or of its {hash tag}.
func slotOf(key string) int {
	if _, rest, ok := strings.Cut(key, "{"); ok {
		if tag, _, ok := strings.Cut(rest, "}"); ok && tag != "" {
			key = tag
		}
	}

	var crc uint16
	for i := 0; i < len(key); i++ {
		crc ^= uint16(key[i]) << 8
		for bit := 0; bit < 8; bit++ {
			// 0x1021 is the polynomial of this CRC.
			crc = crc<<1 ^ (crc>>15)*0x1021
		}
	}
	return int(crc % slotCount)
}
