package heartbeat

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// Span is a period in which a process of an epoch is known to have been running.
type Span struct {
	Epoch       uint64
	PID         int
	Start       uint64 // process start time; with PID it identifies the process
	Kind        string
	First, Last time.Duration
}

func (s Span) String() string {
	return fmt.Sprintf("%s of epoch %d (pid %d)", s.Kind, s.Epoch, s.PID)
}

// Spans returns all recorded periods in which a process wrote heartbeats without a pause.
func (b *Board) Spans() []Span { return b.Since(0) }

// Count returns the number of spans that have been started.
func (b *Board) Count() int { return int(min(b.entryCount().Load(), maxEntries)) }

// Since is like Spans but skips the first n. A span that is still being created may be missing.
func (b *Board) Since(n int) []Span {
	var out []Span
	for i := n; i < b.Count(); i++ {
		e := b.entry(int64(i))
		first := e.first.Load()
		if first == 0 {
			continue
		}
		kind, _, _ := bytes.Cut(e.kind[:], []byte{0})
		out = append(out, Span{
			Epoch: e.epoch, PID: int(e.pid), Start: e.start, Kind: string(kind),
			First: time.Duration(first), Last: time.Duration(e.last.Load()),
		})
	}
	return out
}

// Lifetimes merges the spans of each process, including its pauses, into the period in which it could have acted. The
// result is sorted by start time.
func Lifetimes(spans []Span) []Span {
	type process struct {
		epoch uint64
		pid   int
		start uint64
	}

	lives := map[process]Span{}
	for _, s := range spans {
		key := process{s.Epoch, s.PID, s.Start}
		if l, ok := lives[key]; ok {
			s.First, s.Last = min(s.First, l.First), max(s.Last, l.Last)
		}
		lives[key] = s
	}
	return slices.SortedFunc(maps.Values(lives), byFirst)
}

func byFirst(a, b Span) int {
	return cmp.Or(cmp.Compare(a.First, b.First), cmp.Compare(a.Epoch, b.Epoch), cmp.Compare(a.PID, b.PID))
}

// Overlap is a period shared by two spans that should be mutually exclusive.
type Overlap struct {
	A, B     Span
	From, To time.Duration
}

// Length returns the duration of the overlap.
func (o Overlap) Length() time.Duration { return o.To - o.From }

func (o Overlap) String() string {
	return fmt.Sprintf("%v and %v for %v", o.A, o.B, o.Length().Round(10*time.Microsecond))
}

// Overlaps finds spans of different epochs that share an instant. For each span it returns the longest overlap with an
// earlier span.
func Overlaps(spans []Span) []Overlap {
	return overlaps(spans, func(s Span) (groupKey, owner string) { return "", fmt.Sprint(s.Epoch) })
}

// Duplicates finds processes of the same epoch and kind that were alive at the same time. Kinds that start with a plus
// sign are exempt.
func Duplicates(spans []Span) []Overlap {
	spans = slices.DeleteFunc(Lifetimes(spans), func(s Span) bool { return strings.HasPrefix(s.Kind, "+") })
	return overlaps(spans, func(s Span) (groupKey, owner string) {
		return fmt.Sprint(s.Epoch, s.Kind), fmt.Sprint(s.PID, " ", s.Start)
	})
}

// overlaps compares each span with the earlier spans of the same group that have a different owner.
func overlaps(spans []Span, of func(Span) (groupKey, owner string)) []Overlap {
	longest := map[string]map[string]Span{} // by group and owner: the span with the latest end so far
	var out []Overlap
	for _, s := range slices.SortedFunc(slices.Values(spans), byFirst) {
		groupKey, owner := of(s)
		group := longest[groupKey]
		if group == nil {
			group = map[string]Span{}
			longest[groupKey] = group
		}

		var worst *Overlap
		for other, l := range group {
			if other == owner || l.Last < s.First {
				continue
			}
			if o := (Overlap{A: l, B: s, From: s.First, To: min(l.Last, s.Last)}); worst == nil || o.Length() > worst.Length() {
				worst = &o
			}
		}

		if worst != nil {
			out = append(out, *worst)
		}
		if l, ok := group[owner]; !ok || s.Last > l.Last {
			group[owner] = s
		}
	}
	return out
}

// Longest returns the longest overlap, or the zero value if there is none.
func Longest(all []Overlap) Overlap {
	var worst Overlap
	for _, o := range all {
		if worst.A == (Span{}) || o.Length() > worst.Length() {
			worst = o
		}
	}
	return worst
}

// EpochRegressions describes each process that started after a process of a greater epoch.
func EpochRegressions(spans []Span) []string {
	var greatest Span
	var out []string
	for _, s := range Lifetimes(spans) {
		if s.Epoch < greatest.Epoch {
			out = append(out, fmt.Sprintf("%v started %v after %v", s, s.First-greatest.First, greatest))
		}
		if s.Epoch > greatest.Epoch {
			greatest = s
		}
	}
	return out
}
