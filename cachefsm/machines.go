package cachefsm

import (
	"github.com/cohortd/cohort/cachefsm/cache"
	"github.com/cohortd/cohort/cachefsm/certstore"
	"github.com/cohortd/cohort/cachefsm/davlock"
	"github.com/cohortd/cohort/cachefsm/history"
	"github.com/cohortd/cohort/cachefsm/lord"
	"github.com/cohortd/cohort/cachefsm/ratelimit"
)

// This file lists the state machines of both raft groups. Nodes, backups and recovery all use these lists. To add a
// state machine, append a section; see [sections] for what a rolling upgrade requires of it.

// ControlState is the StateMachine of the control group. Its fields give local access to the parts.
type ControlState struct {
	sections
	Leases  *lord.StateMachine
	History *history.StateMachine
}

// NewControlState returns the empty state of the control group.
func NewControlState() *ControlState {
	s := &ControlState{Leases: lord.New()}
	s.History = history.New(s.Leases)
	s.sections = sections{
		{"leases", 0, s.Leases},
		{"history", history.FirstKind, s.History},
	}
	return s
}

// CacheState is the StateMachine of the cache group. Its fields give local access to the parts.
type CacheState struct {
	sections
	Locks  *davlock.StateMachine
	Limits *ratelimit.Replica
}

// NewCacheState returns the empty state of the cache group.
func NewCacheState() *CacheState {
	s := &CacheState{Locks: davlock.New(), Limits: ratelimit.NewReplica()}
	s.sections = sections{
		{"caches", 0, cache.New()},
		{"locks", davlock.FirstKind, s.Locks},
		{"certificates", certstore.FirstKind, certstore.New()},
		{"limits", ratelimit.FirstKind, s.Limits},
	}
	return s
}
