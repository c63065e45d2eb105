package vip

import (
	"errors"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

const (
	checkInterval = 500 * time.Millisecond // between checks for a deleted address, and between announcements
	announcements = 5                      // per addition of an address, because a packet can be lost
)

// Keeper holds addresses on this machine for the duration of a lease. Its methods never block: one goroutine makes all
// kernel calls, because they can wait indefinitely for the routing lock and the guardian must still kill its daemons on
// time. That goroutine also orders the removal after the last addition.
type Keeper struct {
	kernel    kernel
	addrs     []Address
	remaining func() time.Duration
	notify    func()
	renewed   chan struct{}
	stop      chan struct{}
	stopOnce  sync.Once

	mu     sync.Mutex
	state  State
	events []Event
}

// State is the progress of a Keeper. A field that has become true stays true.
type State struct {
	Ready   bool // all addresses have been added
	Failed  bool // an address could not be set, so the Keeper has stopped
	Done    bool // the goroutine has finished and sets no more addresses
	Removed bool // Done, and no address is left
}

// Event is a message for the log.
type Event struct {
	Text string
	Warn bool
}

// Start starts a Keeper for addrs. remaining returns the time until the lease expires, and notify signals a new State or
// Event; the Keeper's goroutine calls both. The caller must call Stop and wait for State.Done before it releases the
// lease.
func Start(addrs []Address, remaining func() time.Duration, notify func()) *Keeper {
	return start(linuxKernel{}, addrs, remaining, notify)
}

func start(kernel kernel, addrs []Address, remaining func() time.Duration, notify func()) *Keeper {
	k := &Keeper{
		kernel: kernel, addrs: addrs, remaining: remaining, notify: notify,
		renewed: make(chan struct{}, 1), stop: make(chan struct{}),
	}
	go k.run()
	return k
}

// Renewed refreshes the lifetimes of the addresses after the lease was extended.
func (k *Keeper) Renewed() {
	select {
	case k.renewed <- struct{}{}:
	default:
	}
}

// Stop begins the removal of the addresses. It may be called repeatedly.
func (k *Keeper) Stop() { k.stopOnce.Do(func() { close(k.stop) }) }

// Poll returns the current state, and the events since the previous call.
func (k *Keeper) Poll() (State, []Event) {
	k.mu.Lock()
	defer k.mu.Unlock()
	events := k.events
	k.events = nil
	return k.state, events
}

func (k *Keeper) report(e Event, change func(*State)) {
	k.mu.Lock()
	k.events = append(k.events, e)
	if change != nil {
		change(&k.state)
	}
	k.mu.Unlock()
	k.notify()
}

func (k *Keeper) run() {
	if err := k.hold(); err != nil {
		k.report(Event{Text: err.Error(), Warn: true}, func(s *State) { s.Failed = true })
	}

	for _, a := range k.addrs {
		if a.Prefix.Addr().Is4() {
			_ = k.kernel.promoteSecondaries(a.Interface) // it may have been reset since the last check; the address must go anyway
		}
	}

	err := k.kernel.remove(k.addrs)
	e := Event{Text: "floating IPs removed"}
	if err != nil {
		e = Event{Text: err.Error(), Warn: true}
	}
	k.report(e, func(s *State) {
		s.Done = true
		s.Removed = err == nil
	})
}

// hold keeps the addresses set until Stop is called or the kernel rejects one. It waits for an interface that is missing:
// as for one that is down, the link check moves the legion if another member has a working one.
func (k *Keeper) hold() error {
	ticker := time.NewTicker(checkInterval)
	defer ticker.Stop()
	seen := make([]bool, len(k.addrs))
	unannounced := make([]int, len(k.addrs)) // announcements still to send
	subnets := make([]subnetHistory, len(k.addrs))
	noInterface := make([]bool, len(k.addrs))
	missing := len(k.addrs)
	for renewed := true; ; {
		for i, a := range k.addrs {
			present, added, err := k.ensure(a, &subnets[i], renewed)
			if errors.Is(err, unix.ENODEV) {
				if !noInterface[i] {
					k.report(Event{Text: "floating IP waits for its interface: " + a.String(), Warn: true}, nil)
				}
				noInterface[i] = true
				continue
			}
			if err != nil {
				return fmt.Errorf("set floating IP %s: %w", a, err)
			}
			noInterface[i] = false

			switch {
			case present && !seen[i]:
				seen[i] = true
				unannounced[i] = announcements
				added = true
				missing--
				k.report(Event{Text: "floating IP added: " + a.String()}, func(s *State) { s.Ready = missing == 0 })
			case added:
				unannounced[i] = announcements
				k.report(Event{Text: "floating IP was missing and is restored: " + a.String(), Warn: true}, nil)
			}

			due := present && unannounced[i] > 0 && (added || !renewed)
			if due && k.announce(a) {
				unannounced[i]--
			}
		}

		select {
		case <-k.stop:
			return nil
		case <-k.renewed:
			renewed = true
		case <-ticker.C:
			renewed = false
		}
	}
}

// announce sends one announcement of a, and reports whether the attempt counts. It does not count while the link is down,
// because a new interface may come up late, and with an Ethernet address that its neighbors do not know.
func (k *Keeper) announce(a Address) bool {
	err := k.kernel.announce(a)
	if errors.Is(err, unix.ENETDOWN) {
		return false
	}
	if err != nil {
		k.report(Event{Text: fmt.Sprintf("announce floating IP %s: %v", a, err), Warn: true}, nil)
	}
	return true
}

// ensure adds a if it is missing. It refreshes an existing address only after a renewal, because rounding down would
// otherwise shorten the lifetime. If too little of the lease is left, or if a is withheld, it does neither.
func (k *Keeper) ensure(a Address, subnet *subnetHistory, renewed bool) (present, added bool, err error) {
	if err := k.protectSubnet(a, subnet); err != nil || subnet.withheld { // before the lifetime is computed, because it may block
		return false, false, err
	}

	seconds := lifetime(k.remaining())
	if seconds == 0 {
		return false, false, nil
	}
	if err := k.kernel.add(a, seconds); !errors.Is(err, unix.EEXIST) {
		return err == nil, err == nil, err
	}
	if seconds = lifetime(k.remaining()); renewed && seconds > 0 { // computed again, because add may have blocked
		return true, false, k.kernel.refresh(a, seconds)
	}
	return true, false, nil
}
