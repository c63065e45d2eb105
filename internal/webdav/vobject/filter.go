package vobject

import (
	"slices"
	"strings"
)

// Filter is what a component has to be like. A filter of CardDAV is one for VCARD.
type Filter struct {
	Name   string
	Absent bool // there has to be none
	Any    bool // one of Props is enough
	Props  []PropFilter
	Parts  []Filter // of components in it
	Range  *Range
}

// PropFilter is what a property has to be like.
type PropFilter struct {
	Name   string // GROUP.NAME is for those of a group
	Absent bool
	Any    bool // one of Texts and Params is enough
	Texts  []Text
	Params []ParamFilter
	Range  *Range
}

// ParamFilter is what a parameter has to be like.
type ParamFilter struct {
	Name   string
	Absent bool
	Text   *Text // nil: it has to be there
}

// propsMatch says whether the properties are as the filter has them.
func (f *Filter) propsMatch(c *Component, times *clock) bool {
	matches := func(p PropFilter) bool { return p.matches(c, times) }
	if f.Any && len(f.Props) > 0 {
		return slices.ContainsFunc(f.Props, matches)
	}
	return all(f.Props, matches)
}

func all[T any](of []T, is func(T) bool) bool {
	return !slices.ContainsFunc(of, func(one T) bool { return !is(one) })
}

// matches says whether one of the component's properties is as the filter has it.
func (f *PropFilter) matches(c *Component, times *clock) bool {
	group, name, grouped := strings.Cut(f.Name, ".")
	if !grouped {
		name = f.Name
	}
	there := false
	for i := range c.Props {
		p := &c.Props[i]
		if p.Name != name || grouped && p.Group != group {
			continue
		}
		there = true
		if !f.Absent && (!times.left.take(1+(1+len(p.line)/64)*(len(f.Texts)+len(f.Params))) || f.matchesOne(p, times)) {
			return true
		}
	}
	return f.Absent && !there
}

func (f *PropFilter) matchesOne(p *Property, times *clock) bool {
	if f.Range != nil && !f.Range.hasValue(p, times) {
		return false
	}
	value := unescape(p.Value)
	text := func(t Text) bool { return t.matches(value) }
	param := func(one ParamFilter) bool { return one.matches(p) }
	if f.Any && len(f.Texts)+len(f.Params) > 0 {
		return slices.ContainsFunc(f.Texts, text) || slices.ContainsFunc(f.Params, param)
	}
	return all(f.Texts, text) && all(f.Params, param)
}

func (f *ParamFilter) matches(p *Property) bool {
	there := false
	for _, one := range p.Params {
		if one.Name != f.Name {
			continue
		}
		there = true
		if !f.Absent && (f.Text == nil || slices.ContainsFunc(one.Values, f.Text.matches)) {
			return true
		}
	}
	return f.Absent && !there
}
