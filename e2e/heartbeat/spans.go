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

// Span is a time in which somebody of an epoch is known to have lived.
type Span struct {
	Epoch       uint64
	PID         int
	Start       uint64 // with PID, which process
	Kind        string
	First, Last time.Duration
}

func (s Span) String() string {
	return fmt.Sprintf("%s of epoch %d (pid %d)", s.Kind, s.Epoch, s.PID)
}

// Spans is what is on the board: the stretches in which a process beat without a pause.
func (b *Board) Spans() []Span { return b.Since(0) }

// Count is how many stretches have begun.
func (b *Board) Count() int { return int(min(b.taken().Load(), entries)) }

// Since is Spans without the first n that have begun. One that is being written just now may be missing.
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

// Lives joins the stretches of each process, pauses included: as long as it could have acted had it been let.
func Lives(spans []Span) []Span {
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

// Overlap is a time in which two lived that must not.
type Overlap struct {
	A, B     Span
	From, To time.Duration
}

// Length is how long it lasted.
func (o Overlap) Length() time.Duration { return o.To - o.From }

func (o Overlap) String() string {
	return fmt.Sprintf("%v and %v for %v", o.A, o.B, o.Length().Round(10*time.Microsecond))
}

// Overlaps finds spans of different epochs that share a moment: of each span the worst one with an earlier span.
func Overlaps(spans []Span) []Overlap {
	return overlaps(spans, func(s Span) (among, who string) { return "", fmt.Sprint(s.Epoch) })
}

// Copies finds processes of one epoch and one kind that lived at once.
func Copies(spans []Span) []Overlap {
	spans = slices.DeleteFunc(Lives(spans), func(s Span) bool { return strings.HasPrefix(s.Kind, "+") })
	return overlaps(spans, func(s Span) (among, who string) {
		return fmt.Sprint(s.Epoch, s.Kind), fmt.Sprint(s.PID, " ", s.Start)
	})
}

// overlaps compares each span with those before it of the same group that are somebody else's.
func overlaps(spans []Span, of func(Span) (among, who string)) []Overlap {
	longest := map[string]map[string]Span{} // by group and who: what lasted longest so far
	var out []Overlap
	for _, s := range slices.SortedFunc(slices.Values(spans), byFirst) {
		among, who := of(s)
		group := longest[among]
		if group == nil {
			group = map[string]Span{}
			longest[among] = group
		}
		var worst *Overlap
		for other, l := range group {
			if other == who || l.Last < s.First {
				continue
			}
			if o := (Overlap{A: l, B: s, From: s.First, To: min(l.Last, s.Last)}); worst == nil || o.Length() > worst.Length() {
				worst = &o
			}
		}
		if worst != nil {
			out = append(out, *worst)
		}
		if l, ok := group[who]; !ok || s.Last > l.Last {
			group[who] = s
		}
	}
	return out
}

// Longest is the worst of them; the zero value when there is none.
func Longest(all []Overlap) Overlap {
	var worst Overlap
	for _, o := range all {
		if worst.A == (Span{}) || o.Length() > worst.Length() {
			worst = o
		}
	}
	return worst
}

// Backwards finds processes that began after one of a greater epoch had begun.
func Backwards(spans []Span) []string {
	var greatest Span
	var out []string
	for _, s := range Lives(spans) {
		if s.Epoch < greatest.Epoch {
			out = append(out, fmt.Sprintf("%v began %v after %v", s, s.First-greatest.First, greatest))
		}
		if s.Epoch > greatest.Epoch {
			greatest = s
		}
	}
	return out
}
