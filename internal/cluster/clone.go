package cluster

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"
)

// CloneError says that another living node has this node's identity: the data directory was copied.
type CloneError struct {
	ID   string
	Addr string // of the other
	Boot uint64 // of the other
}

func (e *CloneError) Error() string {
	return fmt.Sprintf("cluster: the node at %s runs with this node's identity %s: one data directory is a copy of the other. Stop this node and start it with an empty data directory", e.Addr, e.ID)
}

// PastError says that the data directory is older than its node: what the node has agreed to since, votes and entries of the log,
// is missing in it.
type PastError struct {
	ID     string
	Starts uint32 // that it knows of
	By     string // who knows of more
	Known  uint32
}

func (e *PastError) Error() string {
	return fmt.Sprintf("cluster: the data directory is older than this node %s: it knows of %d starts, and %s of %d. It was copied, or restored from an image. Start this node with an empty data directory: it joins as a new one", e.ID, e.Starts, e.By, e.Known)
}

// mayStart says whether this node may take part: not with a data directory that another node runs with, or one that is older
// than what the others have seen of this node.
func (c *Cluster) mayStart(ctx context.Context) error {
	if c.judged { // this boot was let in
		return nil
	}
	found := c.findClone(ctx)
	if found != nil && found.Boot > c.id.Boot() && c.pause(firstJoin) {
		found = c.findClone(ctx) // it may have been about to start, too: then it has gone
	}
	if found != nil {
		return errors.Join(found, c.id.takeBack()) // a copy that is started again and again must not look newer than its original
	}
	return c.notPast(ctx)
}

// findClone looks for another living node with this node's identity. What membership says may be this node's own earlier boot that
// nobody has missed yet, so it asks there.
func (c *Cluster) findClone(ctx context.Context) *CloneError {
	for _, m := range c.view.clones() {
		if boot, err := c.askBoot(ctx, m.Addr); err == nil && boot != c.id.Boot() {
			return &CloneError{ID: c.id.ID, Addr: m.Addr, Boot: boot}
		}
	}
	return nil
}

// notPast asks all members which boot of this node is the last that they know of, until one of them has answered. Who does not
// answer in time is not waited for.
func (c *Cluster) notPast(ctx context.Context) error {
	if c.judged {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	others := slices.DeleteFunc(slices.Clone(c.Members()), func(m Member) bool { return !m.Alive || m.ID == c.id.ID })
	answers := make(chan answer, len(others))
	for _, m := range others {
		c.wg.Go(func() {
			b, err := c.Call(ctx, m.ID, kindLast, binary.BigEndian.AppendUint64([]byte(c.id.ID), c.id.Boot()))
			if err != nil || len(b) != 8 { // it may run a version that does not know this
				b = nil
			}
			answers <- answer{m.Name, b}
		})
	}
	for range others {
		a := <-answers
		if a.last == nil {
			continue
		}
		c.judged = true
		if known := binary.BigEndian.Uint32(a.last); known >= c.id.Counter {
			found := &PastError{ID: c.id.ID, Starts: c.id.Counter - 1, By: a.by, Known: known}
			return errors.Join(found, c.id.takeBack())
		}
	}
	return nil
}

type answer struct {
	by   string
	last []byte
}

// lastFrame answers notPast: the last boot that is known of a node, but for the one that it names.
func (c *Cluster) lastFrame(_ context.Context, _ string, payload []byte) ([]byte, error) {
	n := max(len(payload)-8, 0)
	if n == 0 {
		return nil, errHello
	}
	last := c.view.last(string(payload[:n]), binary.BigEndian.Uint64(payload[n:]))
	return binary.BigEndian.AppendUint64(nil, last), nil
}

// askBoot asks which boot answers at an address under this node's own id.
func (c *Cluster) askBoot(ctx context.Context, addr string) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTime)
	defer cancel()
	conn, err := c.dialler.dial(ctx, addr, kindFrames, c.id.ID)
	if err != nil {
		return 0, err
	}
	p := newPeer(conn)
	defer p.Close()
	b, err := p.Call(ctx, kindBoot, nil)
	if err != nil {
		return 0, err
	}
	if len(b) != 8 {
		return 0, errHello
	}
	return binary.BigEndian.Uint64(b), nil
}

func (c *Cluster) bootFrame(context.Context, string, []byte) ([]byte, error) {
	return binary.BigEndian.AppendUint64(nil, c.id.Boot()), nil
}

// clonePatience is how long a clone may live before this node ends for it: one that has just started ends by itself.
const clonePatience = 2 * firstJoin

// watchClones looks again whenever the members change, and every few seconds while there is a suspect. Nodes that meet after a long
// cut have both been running: the one with the later boot has to go, which both see alike.
func (c *Cluster) watchClones() {
	var since time.Time
	for {
		changed := c.view.next()
		var again <-chan time.Time
		if found := c.findClone(c.life); found == nil {
			since = time.Time{}
		} else {
			if since.IsZero() {
				since = time.Now()
				c.log.Error("another node has this node's identity", "addr", found.Addr)
			}
			if found.Boot < c.id.Boot() && time.Since(since) > clonePatience {
				c.end(found)
				return
			}
		}
		if err := c.notPast(c.life); err != nil { // nobody was there to ask when it started
			c.end(err)
			return
		}
		if len(c.view.clones()) > 0 {
			again = time.After(2 * time.Second)
		}
		select {
		case <-changed:
		case <-again:
		case <-c.life.Done():
			return
		}
	}
}
