package vobject

import "slices"

// Query says which entries a filter is about. The work with what recurs is bounded in all: where it does not
// suffice, as with a rule made to take long, the entry is one of them.
type Query struct {
	filter   Filter
	floating *Zone
	left     steps // of the whole query
}

// How much work may go into recurring entries.
const (
	mostSteps      = 5_000_000 // a second, about
	mostStepsEntry = 200_000
)

// NewQuery makes a query. The zone is that of times without one.
func NewQuery(filter Filter, floating *Zone) *Query {
	return &Query{filter, floating, mostSteps}
}

// Matches says whether the filter is about an entry. It is for one goroutine at a time.
func (q *Query) Matches(entry *Component) bool {
	if entry.Name != q.filter.Name || q.filter.Absent {
		return false
	}
	times := newClock(entry, q.floating, q.left)
	before := times.left
	matches := q.filter.fits(entry, times)
	q.left -= before - max(times.left, 0)
	return matches
}

// fits says whether a component is as the filter has it.
func (f *Filter) fits(c *Component, times *clock) bool {
	if !times.left.take((len(f.Props)*len(c.Props) + len(f.Parts)*len(c.Parts)) / 16) {
		return true
	}
	return (f.Range == nil || f.Range.meets(c, times)) && f.propsMatch(c, times) &&
		all(f.Parts, func(part Filter) bool { return part.among(c.Parts, times) })
}

// among says whether one of the components is as the filter has it, or none is there where there has to be none.
func (f *Filter) among(parts []*Component, times *clock) bool {
	there := slices.ContainsFunc(parts, func(c *Component) bool { return c.Name == f.Name })
	if f.Absent {
		return !there
	}
	return slices.ContainsFunc(parts, func(c *Component) bool { return c.Name == f.Name && f.fits(c, times) })
}
