package cluster

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"
)

const (
	// joinEvery is how often the addresses to join are looked up and tried again: a cluster that was cut in
	// two for long finds together by this alone.
	joinEvery = 10 * time.Second
	// joinAlone is the same while no other member is known, or one was lost in the last half minute.
	joinAlone = 1 * time.Second
	// firstJoin is how long the start waits for the first round.
	firstJoin = 3 * time.Second
	// resumeJoin is the same where an earlier program of this boot was in the cluster: a lease may wait.
	resumeJoin = time.Second
	// mostLost is how many dead members are tried beside cluster-join.
	mostLost = 16
)

// joins remembers how the last dial to each address ended, which memberlist's own errors do not tell.
type joins struct {
	mu   sync.Mutex
	errs map[string]error
	told map[string]outcome // whether it could be joined, as the log says
	last []Unjoined         // of the last round
}

// Unjoined is an address that could not be joined at the last try, and why.
type Unjoined struct {
	Addr string // or the name that could not be looked up
	Err  error
}

// Unjoined tells what was in the way of the last round of joins. Addresses where a member lives by now are left out.
func (c *Cluster) Unjoined() []Unjoined {
	c.joins.mu.Lock()
	out := slices.Clone(c.joins.last)
	c.joins.mu.Unlock()
	members := c.Members()
	return slices.DeleteFunc(out, func(u Unjoined) bool {
		return slices.ContainsFunc(members, func(m Member) bool { return m.Alive && m.Addr == u.Addr })
	})
}

// ended keeps what a round came to.
func (j *joins) ended(failed []Unjoined) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.last = failed
}

func (j *joins) note(addr string, err error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.errs == nil {
		j.errs = map[string]error{}
	}
	if _, asked := j.errs[addr]; asked {
		j.errs[addr] = err
	}
}

// ask makes note remember an address.
func (j *joins) ask(addr string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.errs == nil {
		j.errs = map[string]error{}
	}
	j.errs[addr] = nil
}

func (j *joins) take(addr string) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	err := j.errs[addr]
	delete(j.errs, addr)
	return err
}

// joinRounds joins again and again. first is called as soon as somebody is there, or at the end of the first round; an error that
// no repetition mends ends the node.
func (c *Cluster) joinRounds(first func()) {
	for {
		if err := c.moved(); err != nil {
			c.end(err)
			return
		}
		err := c.joinRound(first)
		first()
		c.resumed = nil // from here on this is a program like any other
		if err != nil {
			c.end(err)
			return
		}
		if !c.betweenRounds() {
			return
		}
	}
}

// betweenRounds waits until there is a reason for the next round. It is false when the node ends.
func (c *Cluster) betweenRounds() bool {
	for began := time.Now(); time.Since(began) < joinEvery; {
		select {
		case <-time.After(joinAlone):
			if c.aloneNow() || c.view.lostLately() {
				return true
			}
		case <-c.unmissed:
			return c.pause(joinAlone / 10) // once for all that it sends
		case <-c.life.Done():
			return false
		}
	}
	return true
}

func (c *Cluster) aloneNow() bool {
	for _, m := range c.Members() {
		if m.Alive && m.ID != c.id.ID {
			return false
		}
	}
	return true
}

// joinRound tries every address that no living member is known at. It fails when all of them answered as
// nodes of another cluster and nobody else is here: then this node cannot ever get in. One that is a cluster by itself goes on: the
// others may be what an old one has left.
func (c *Cluster) joinRound(first func()) error {
	ctx, cancel := context.WithTimeout(c.life, joinEvery)
	defer cancel()
	addrs, failed, open := c.addressesToJoin(ctx)
	results := make([]error, len(addrs))
	var wg sync.WaitGroup
	for i, addr := range addrs {
		wg.Go(func() {
			if results[i] = c.joinOne(addr); results[i] == nil && !c.aloneNow() { // it may have joined itself, by another address
				first() // it has told of all the others
			}
		})
	}
	wg.Wait()
	var foreign *ForeignError
	for i, err := range results {
		if !errors.As(err, &foreign) {
			open = true
		}
		if err != nil {
			failed = append(failed, Unjoined{addrs[i], err})
		}
	}
	c.joins.ended(failed)
	if len(addrs) == 0 || open || c.life.Err() != nil || !c.aloneNow() || c.stands != nil && c.stands() {
		return nil
	}
	return foreign
}

// addressesToJoin looks up who should be asked now. failed are the names that could not be looked up; open says that
// there are some, or that somebody is already in.
func (c *Cluster) addressesToJoin(ctx context.Context) (addrs []string, failed []Unjoined, open bool) {
	taken := map[string]bool{c.self.String(): true, c.bound.String(): true}
	for _, m := range c.Members() {
		if m.Alive {
			taken[m.Addr] = true
		}
	}
	add := func(addr string) {
		if !taken[addr] {
			taken[addr] = true
			addrs = append(addrs, addr)
		}
	}
	for _, addr := range c.resumed {
		add(addr)
	}
	if len(c.resumed) > 0 { // a lease may wait, and no name server knows better
		return addrs, nil, true
	}
	found, errs := make([][]netip.AddrPort, len(c.cfg.Join)), make([]error, len(c.cfg.Join))
	var looking sync.WaitGroup
	for i, name := range c.cfg.Join { // at once: a name server that is down costs 5 s for each
		looking.Go(func() { found[i], errs[i] = c.ask.resolve(ctx, name) })
	}
	looking.Wait()
	for i, name := range c.cfg.Join {
		if errs[i] != nil {
			failed = append(failed, Unjoined{name, errs[i]})
			c.joins.tell(c, name, errs[i])
		}
		for _, a := range found[i] {
			add(a.String())
		}
	}
	return addrs, failed, c.addLost(add) || len(failed) > 0
}

// addLost tries members that were lost, too: after a long cut memberlist has forgotten them.
func (c *Cluster) addLost(add func(string)) bool {
	lost := 0
	for _, m := range c.Members() {
		if !m.Alive && lost < mostLost {
			add(m.Addr)
			lost++
		}
	}
	return lost > 0
}

func (c *Cluster) joinOne(addr string) error {
	c.joins.ask(addr)
	_, err := c.list.Join([]string{addr})
	if dialled := c.joins.take(addr); dialled != nil {
		err = dialled
	}
	c.joins.tell(c, addr, err)
	return err
}

// outcome is what was last seen of an address to join.
type outcome int

const (
	starting outcome = iota + 1 // refused, for the first time
	failed
	reached
)

// tell logs whether an address could be joined, when that is not what it said before.
func (j *joins) tell(c *Cluster, addr string, err error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.told == nil {
		j.told = map[string]outcome{}
	}
	was, now := j.told[addr], failed
	switch {
	case err == nil:
		now = reached
	case was == 0 && errors.Is(err, syscall.ECONNREFUSED):
		now = starting // nodes that start together see this of each other: told only if it stays so
	}
	j.told[addr] = now
	if was == now || now == starting || c.life.Err() != nil || c.ending != nil && c.ending() {
		return
	}
	var foreign *ForeignError
	switch {
	case err == nil:
		c.log.Info("joined", "addr", addr)
	case errors.As(err, &foreign) || errors.Is(err, ErrSecret):
		c.log.Warn("join refused", "addr", addr, "err", err)
	default:
		c.log.Info("not joined yet", "addr", addr, "err", err)
	}
}
