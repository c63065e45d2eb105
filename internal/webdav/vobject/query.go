package vobject

import "slices"

// Query evaluates one filter against many objects. The total work spent on recurrence rules is bounded. An object that
// cannot be decided within the budget, for example because of a malicious rule, is treated as a match. A Query is not
// safe for concurrent use.
type Query struct {
	filter   Filter
	floating *Zone
	budget   workBudget // shared by all objects
}

// Work budgets for one query and for one object.
const (
	maxQuerySteps  = 5_000_000 // about one second
	maxObjectSteps = 200_000
)

// NewQuery returns a Query for filter. Floating times are interpreted in the given zone.
func NewQuery(filter Filter, floating *Zone) *Query {
	return &Query{filter, floating, maxQuerySteps}
}

// Matches reports whether an object matches the filter.
func (q *Query) Matches(entry *Component) bool {
	if entry.Name != q.filter.Name || q.filter.Absent {
		return false
	}
	times := newEvalContext(entry, q.floating, q.budget)
	before := times.budget
	matches := q.filter.matches(entry, times)
	q.budget -= before - max(times.budget, 0)
	return matches
}

// matches reports whether c satisfies the time range, property filters and subcomponent filters of f.
func (f *Filter) matches(c *Component, times *evalContext) bool {
	if !times.budget.spend((len(f.Props)*len(c.Props) + len(f.Children)*len(c.Children)) / 16) {
		return true
	}
	return (f.Range == nil || f.Range.matchesComponent(c, times)) && f.propsMatch(c, times) &&
		all(f.Children, func(part Filter) bool { return part.matchesAny(c.Children, times) })
}

// matchesAny reports whether one of the components satisfies f or, if f.Absent is set, none has its name.
func (f *Filter) matchesAny(parts []*Component, times *evalContext) bool {
	present := slices.ContainsFunc(parts, func(c *Component) bool { return c.Name == f.Name })
	if f.Absent {
		return !present
	}
	return slices.ContainsFunc(parts, func(c *Component) bool { return c.Name == f.Name && f.matches(c, times) })
}
