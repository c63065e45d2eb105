package limiter

import (
	"cmp"
	"encoding/hex"
	"slices"
	"sync"

	"github.com/cohortd/cohort/cachefsm/ratelimit"
)

const (
	summaryBuckets = 64
	summarySlots   = 4 // per bucket
)

// summary tracks the busiest keys of one limit on this node in constant memory. Each bucket is a Misra-Gries summary:
// a key without a slot lowers the weight of every slot and takes the first that reaches zero, so a flood of one-off
// keys cannot displace a key with more than a fifth of its bucket's requests.
type summary struct {
	buckets [summaryBuckets]struct {
		mu    sync.Mutex
		slots [summarySlots]summarySlot
	}
}

type summarySlot struct {
	key              ratelimit.Key
	label            label
	weight           uint64 // 0 if the slot is free
	allowed, refused uint64 // since the key took the slot
}

func (s *summary) record(key ratelimit.Key, id *identity, refused bool) {
	b := &s.buckets[key[len(key)-1]%summaryBuckets]
	b.mu.Lock()
	defer b.mu.Unlock()
	var slot *summarySlot
	for i := range b.slots {
		if c := &b.slots[i]; c.weight > 0 && c.key == key {
			slot = c
			break
		} else if c.weight == 0 {
			slot = c
		}
	}
	if slot == nil {
		for i := range b.slots {
			b.slots[i].weight--
		}
		return
	}
	if slot.weight == 0 {
		*slot = summarySlot{key: key, label: id.label()}
	}
	slot.weight++
	if refused {
		slot.refused++
	} else {
		slot.allowed++
	}
}

// decay halves all weights, so that keys that have become idle leave the summary.
func (s *summary) decay() {
	for i := range s.buckets {
		b := &s.buckets[i]
		b.mu.Lock()
		for j := range b.slots {
			b.slots[j].weight /= 2
		}
		b.mu.Unlock()
	}
}

func (s *summary) appendKeys(keys []TopKey, limit string) []TopKey {
	for i := range s.buckets {
		b := &s.buckets[i]
		b.mu.Lock()
		slots := b.slots
		b.mu.Unlock()
		for _, slot := range slots {
			if slot.weight > 0 {
				keys = append(keys, TopKey{Limit: limit, Key: slot.label.format(slot.key), ID: hex.EncodeToString(slot.key[:]), Allowed: slot.allowed, Refused: slot.refused})
			}
		}
	}
	return keys
}

// TopKey is one of the busiest keys. Its counts are lower bounds. In shadow mode, Refused counts the requests that
// would have been refused.
type TopKey struct {
	Limit   string `json:"limit"`
	Key     string `json:"key"`          // an address, a prefix or a masked key
	ID      string `json:"id,omitempty"` // the salted hash of the key, for ResetID; earlier versions do not send it
	Allowed uint64 `json:"allowed"`
	Refused uint64 `json:"refused"`
}

// mergeTop adds up the counts of equal keys and returns the n busiest, with the most refusals first.
func mergeTop(keys []TopKey, n int) []TopKey {
	index := map[[2]string]int{}
	var merged []TopKey
	for _, k := range keys {
		if i, ok := index[[2]string{k.Limit, k.Key}]; ok {
			merged[i].ID = cmp.Or(merged[i].ID, k.ID)
			merged[i].Allowed += k.Allowed
			merged[i].Refused += k.Refused
			continue
		}
		index[[2]string{k.Limit, k.Key}] = len(merged)
		merged = append(merged, k)
	}
	slices.SortFunc(merged, func(a, b TopKey) int {
		return cmp.Or(cmp.Compare(b.Refused, a.Refused), cmp.Compare(b.Allowed, a.Allowed), cmp.Compare(a.Limit, b.Limit), cmp.Compare(a.Key, b.Key))
	})
	return merged[:min(max(n, 0), len(merged))]
}
