// This file implements Options.Discovery. The client reads the cluster's topology in the background, so that a call can
// prefer the nodes that store its key. A given endpoint is one of Options.Endpoints. Any other address is discovered,
// and gets neither calls nor the token until it has shown the id of this cluster.

package quorate

import (
	"context"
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
	// endpoints has the nodes whose addresses are acceptable, by node id.
	endpoints      map[uint64]*endpoint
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
	// After a failure the client keeps what it knows, and the given endpoints serve in any case.
	body, err := fetch[topologyBody](c.lifetime, c, newRequest(classRead, http.MethodGet, "/v1/topology"))
	if err == nil {
		c.discovery.topology.Store(c.newTopology(body))
	}
	known := c.discovery.topology.Load()
	if known == nil {
		return
	}

	var verifications sync.WaitGroup
	for _, e := range known.endpoints {
		if !e.isTrusted() {
			verifications.Add(1)
			go func(e *endpoint) {
				defer verifications.Done()
				c.verify(e)
			}(e)
		}
	}
	verifications.Wait()
}

func (c *Client) newTopology(body topologyBody) *topology {
	// An address that is already known keeps its state, and a given endpoint needs no verification.
	known := map[string]*endpoint{}
	if previous := c.discovery.topology.Load(); previous != nil && previous.ClusterID == body.ClusterID {
		for _, e := range previous.endpoints {
			known[e.base] = e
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

	next := &topology{topologyBody: body, endpoints: map[uint64]*endpoint{}, everyNodeLeads: true}
	for _, node := range body.Nodes {
		next.everyNodeLeads = next.everyNodeLeads && leaders[node.ID]

		base, err := parseEndpoint(node.URL, "http")
		if err != nil || (needsTLS && !strings.HasPrefix(base, "https:")) {
			continue
		}
		if known[base] == nil {
			known[base] = &endpoint{base: base, clusterID: body.ClusterID}
		}
		next.endpoints[node.ID] = known[base]
	}
	return next
}

// verify trusts a discovered address if it shows the cluster's id. The request has no token.
func (c *Client) verify(e *endpoint) {
	ctx, cancel := context.WithTimeout(c.lifetime, verificationTimeout)
	defer cancel()

	a := &attempt{target: &target{endpoint: e}, start: time.Now()}
	response, err := c.exchange(ctx, newRequest(classProbe, http.MethodGet, "/readyz"), a)
	e.setVerified(err == nil && response.header.Get(headerClusterID) == e.clusterID)
}

// preference returns the endpoints in the order in which a call for this key, or for none, prefers them.
func (c *Client) preference(key *string) []*endpoint {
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

	var order []*endpoint
	isListed := map[*endpoint]bool{}
	add := func(e *endpoint) {
		if e != nil && !isListed[e] {
			isListed[e] = true
			order = append(order, e)
		}
	}
	for _, node := range nodes {
		add(known.endpoints[node])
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
