package vobject

import "slices"

// Query evaluates one filter against many objects. The total work spent on recurrence rules is bounded. An object that
// cannot be decided within the budget, for example because of a malicious rule, is treated as a match. A Query is not
// safe for concurrent use.
type Query struct {
	filter   Filter
	floating *Zone
	left     steps // shared by all objects
}

// Work budgets for one query and for one object.
const (
	mostSteps      = 5_000_000 // about one second
	mostStepsEntry = 200_000
)

// NewQuery returns a Query for filter. Floating times are interpreted in the given zone.
func NewQuery(filter Filter, floating *Zone) *Query {
	return &Query{filter, floating, mostSteps}
}

// Matches reports whether an object matches the filter.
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

// matches reports whether c satisfies the time range, property filters and subcomponent filters of f.
func (f *Filter) fits(c *Component, times *clock) bool {
	if !times.left.take((len(f.Props)*len(c.Props) + len(f.Parts)*len(c.Parts)) / 16) {
		return true
	}
	return (f.Range == nil || f.Range.meets(c, times)) && f.propsMatch(c, times) &&
		all(f.Parts, func(part Filter) bool { return part.among(c.Parts, times) })
}

// matchesAny reports whether one of the components satisfies f or, if f.Absent is set, none has its name.
func (f *Filter) among(parts []*Component, times *clock) bool {
	there := slices.ContainsFunc(parts, func(c *Component) bool { return c.Name == f.Name })
	if f.Absent {
		return !there
	}
	return slices.ContainsFunc(parts, func(c *Component) bool { return c.Name == f.Name && f.fits(c, times) })
}
