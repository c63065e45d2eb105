package cluster

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
)

// DuplicateIdentityError reports that another live node has this node's ID, because the data directory was copied.
type DuplicateIdentityError struct {
	ID          string
	Addr        string // address of the other node
	Incarnation uint64 // incarnation of the other node
}

func (e *DuplicateIdentityError) Error() string {
	return fmt.Sprintf("cluster: the node at %s has the same ID as this node (%s) because a data directory was copied; "+
		"restart this node with an empty data directory", e.Addr, e.ID)
}

// StaleDataDirError reports that the data directory is older than what peers have seen of this node. It lacks the votes
// and log entries that the node has acknowledged since.
type StaleDataDirError struct {
	ID         string
	Starts     uint32 // number of starts recorded in the data directory
	Peer       string // name of the peer that knows of more starts
	PeerStarts uint32
}

func (e *StaleDataDirError) Error() string {
	return fmt.Sprintf("cluster: the data directory of node %s is out of date: it records %d starts, but %s has seen %d. "+
		"It was copied or restored from an image; start with an empty data directory to rejoin as a new node", e.ID, e.Starts, e.Peer,
		e.PeerStarts)
}

// checkIdentity returns an error if this node must not join: another node runs with a copy of its data directory, or
// the directory is older than what peers have seen.
func (c *Cluster) checkIdentity(ctx context.Context) error {
	if c.identityChecked { // this incarnation has already been checked
		return nil
	}
	found := c.findDuplicate(ctx)
	if found != nil && found.Incarnation > c.id.Incarnation() && clock.Sleep(c.ctx, firstJoinTimeout) {
		found = c.findDuplicate(ctx) // the other node may have been starting too, and has then exited
	}
	if found != nil {
		return errors.Join(found, c.id.uncountStart()) // a copy that keeps restarting must not appear newer than the original
	}
	return c.checkDataDirCurrent(ctx)
}

// findDuplicate looks for another live node with this node's ID. It queries each suspect directly, because the member
// list may still contain a previous incarnation of this node whose failure has not been detected.
func (c *Cluster) findDuplicate(ctx context.Context) *DuplicateIdentityError {
	for _, m := range c.view.duplicates() {
		if incarnation, err := c.queryIncarnation(ctx, m.Addr); err == nil && incarnation != c.id.Incarnation() {
			return &DuplicateIdentityError{ID: c.id.ID, Addr: m.Addr, Incarnation: incarnation}
		}
	}
	return nil
}

// checkDataDirCurrent queries all live members for the latest incarnation of this node that they know, and fails if the
// data directory is older. It waits at most a second. Once any member has replied, later calls do nothing.
func (c *Cluster) checkDataDirCurrent(ctx context.Context) error {
	if c.identityChecked {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	others := slices.DeleteFunc(slices.Clone(c.Members()), func(m Member) bool { return !m.Alive || m.ID == c.id.ID })
	replies := make(chan lastIncarnationReply, len(others))
	for _, m := range others {
		c.wg.Go(func() {
			b, err := c.Call(ctx, m.ID, kindLastIncarnation, encodeLastIncarnationRequest(c.id))
			if err != nil || len(b) != 8 {
				b = nil
			}
			replies <- lastIncarnationReply{m.Name, b}
		})
	}

	for range others {
		a := <-replies
		if a.last == nil {
			continue
		}
		c.identityChecked = true
		if known := binary.BigEndian.Uint32(a.last); known >= c.id.StartCount {
			found := &StaleDataDirError{ID: c.id.ID, Starts: c.id.StartCount - 1, Peer: a.peer, PeerStarts: known}
			return errors.Join(found, c.id.uncountStart())
		}
	}
	return nil
}

func encodeLastIncarnationRequest(id *Identity) []byte {
	return binary.BigEndian.AppendUint64([]byte(id.ID), id.Incarnation())
}

type lastIncarnationReply struct {
	peer string
	last []byte
}

// handleLastIncarnation serves checkDataDirCurrent. It returns the latest known incarnation of a node, excluding the
// one in the request.
func (c *Cluster) handleLastIncarnation(_ context.Context, _ string, payload []byte) ([]byte, error) {
	n := max(len(payload)-8, 0)
	if n == 0 {
		return nil, errMalformedHello
	}
	last := c.view.lastIncarnation(string(payload[:n]), binary.BigEndian.Uint64(payload[n:]))
	if starts := binary.BigEndian.Uint32(payload[n:]); last != 0 && uint32(last>>32) >= starts {
		c.log.Error("peer started with an outdated data directory and must be rebuilt",
			"peer_id", string(payload[:n]), "starts", starts, "known_starts", last>>32)
	}
	return binary.BigEndian.AppendUint64(nil, last), nil
}

// queryIncarnation returns the incarnation of the node at addr, which must have this node's ID.
func (c *Cluster) queryIncarnation(ctx context.Context, addr string) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	conn, err := c.dialer.dial(ctx, addr, kindFrames, c.id.ID)
	if err != nil {
		return 0, err
	}

	p := newPeer(conn)
	defer p.Close()
	b, err := p.Call(ctx, kindIncarnation, nil)
	if err != nil {
		return 0, err
	}

	if len(b) != 8 {
		return 0, errMalformedHello
	}
	return binary.BigEndian.Uint64(b), nil
}

func (c *Cluster) handleIncarnation(context.Context, string, []byte) ([]byte, error) {
	return binary.BigEndian.AppendUint64(nil, c.id.Incarnation()), nil
}

// duplicateGracePeriod is how long this node tolerates a duplicate before shutting down. A duplicate that has just
// started exits by itself in that time.
const duplicateGracePeriod = 2 * firstJoinTimeout

// watchDuplicates checks for a node with the same ID on every membership change, and every two seconds while there is a
// suspect. If two such nodes meet after a long partition, both apply the same rule: the later incarnation shuts down.
func (c *Cluster) watchDuplicates() {
	var since time.Time
	for {
		changed := c.view.nextChange()
		var again <-chan time.Time
		if found := c.findDuplicate(c.ctx); found == nil {
			since = time.Time{}
		} else {
			if since.IsZero() {
				since = time.Now()
				c.log.Error("another node is running with this node's ID", "addr", found.Addr)
			}
			if found.Incarnation < c.id.Incarnation() && time.Since(since) > duplicateGracePeriod {
				c.cancel(found)
				return
			}
		}

		if err := c.checkDataDirCurrent(c.ctx); err != nil { // in case no peer was reachable at startup
			c.cancel(err)
			return
		}
		if len(c.view.duplicates()) > 0 {
			again = time.After(2 * time.Second)
		}

		select {
		case <-changed:
		case <-again:
		case <-c.ctx.Done():
			return
		}
	}
}
