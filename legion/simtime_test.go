package legion

import (
	"time"

	"github.com/cohortd/cohort/internal/sys/clock"
)

// simQueue is the simulation's event queue: a 4-ary heap ordered by time, then by insertion order.
type simQueue struct {
	s    *simulator
	heap []simEvent
	seq  uint64
}

type simEvent struct {
	at  time.Duration
	seq uint64
	do  func()
}

func (e *simEvent) before(o *simEvent) bool { return e.at < o.at || e.at == o.at && e.seq < o.seq }

func (q *simQueue) push(at time.Duration, do func()) {
	q.seq++
	q.heap = append(q.heap, simEvent{at, q.seq, do})
	i := len(q.heap) - 1
	e := q.heap[i]

	for i > 0 {
		up := (i - 1) / 4
		if !e.before(&q.heap[up]) {
			break
		}
		q.heap[i] = q.heap[up]
		i = up
	}
	q.heap[i] = e
}

func (q *simQueue) pop() simEvent {
	h := q.heap
	first, last := h[0], h[len(h)-1]
	h[len(h)-1].do = nil
	h = h[:len(h)-1]
	q.heap = h
	if len(h) == 0 {
		return first
	}

	i := 0
	for {
		least := i
		for c := 4*i + 1; c <= 4*i+4 && c < len(h); c++ {
			if least == i && h[c].before(&last) || least != i && h[c].before(&h[least]) {
				least = c
			}
		}

		if least == i {
			break
		}
		h[i] = h[least]
		i = least
	}

	h[i] = last
	return first
}

// simTimer is a resettable timer in simulated time.
type simTimer struct {
	s        *simulator
	callback func()
	fire     func() // method value of fired, allocated once
	due      time.Duration
	queued   time.Duration // time of the pending queue event, or -1
}

func newSimTimer(s *simulator, ring func()) *simTimer {
	a := &simTimer{s: s, callback: ring, queued: -1}
	a.fire = a.fired
	return a
}

func (s *simTimer) set(at time.Duration) {
	s.due = at
	if s.queued > s.s.now && s.queued <= at {
		return // the pending event fires earlier and reschedules itself
	}
	s.queued = max(at, s.s.now)
	s.s.at(at, s.fire)
}

func (s *simTimer) fired() {
	if s.s.now != s.queued {
		return // superseded by an earlier event
	}
	s.queued = -1
	if s.s.now < s.due {
		s.set(s.due)
		return
	}
	s.callback()
}

// simClock models the three clocks of one machine, each with its own rate.
type simClock struct {
	since           time.Duration // true time at which base was read
	base            clock.Reading
	boot, mono, raw float64 // clock rates relative to true time
}

func (c *simClock) read(now time.Duration) clock.Reading {
	d := float64(now - c.since)
	return clock.Reading{
		Boot: c.base.Boot + time.Duration(d*c.boot), Mono: c.base.Mono + time.Duration(d*c.mono), Raw: c.base.Raw + time.Duration(d*c.raw),
	}
}

// setRates changes the clock rates from now on.
func (c *simClock) setRates(now time.Duration, bootRate, monoRate, rawRate float64) {
	*c = simClock{now, c.read(now), bootRate, monoRate, rawRate}
}
