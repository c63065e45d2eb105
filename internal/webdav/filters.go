package webdav

import (
	"net/http"
	"slices"
	"strings"

	"github.com/cohortd/cohort/internal/webdav/davxml"
	"github.com/cohortd/cohort/internal/webdav/vobject"
)

// maxFilters limits the number of elements in a filter, and thus the comparisons per object.
const maxFilters = 200

// filterParser parses the filter of an addressbook-query or calendar-query report.
type filterParser struct {
	kind  *collectionType
	count int
}

func upper(name string) string { return strings.ToUpper(strings.TrimSpace(name)) }

// filterOf returns the filter element of a query, or nil.
func (t *collectionType) filterOf(body *davxml.Element) *davxml.Element {
	for _, e := range body.Children() {
		if e.Name == (davxml.Name{Space: t.element.Space, Local: "filter"}) {
			return e
		}
	}
	return nil
}

// unsupported returns the error for a filter that is not understood. Ignoring part of a filter would give wrong
// results.
func (fp *filterParser) unsupported() error {
	return objectError(http.StatusForbidden, fp.kind, "supported-filter", nil)
}

// children returns the child elements of e. It rejects elements from other namespaces and enforces maxFilters.
func (fp *filterParser) children(e *davxml.Element) (parts []*davxml.Element, err error) {
	for _, p := range e.Children() {
		if p.Name.Space != fp.kind.element.Space {
			return nil, fp.unsupported()
		}
		fp.count++
		if fp.count > maxFilters {
			return nil, fp.unsupported()
		}
		parts = append(parts, p)
	}
	return parts, nil
}

// anyOf reports whether the test attribute of e is anyof, which is the default (RFC 6352, section 10.5).
func anyOf(e *davxml.Element) bool { return e.Attr("test") != "allof" }

// cardFilter parses the filter of an addressbook-query report.
func cardFilter(t *collectionType, _ *davRequest, body *davxml.Element) (func(*vobject.Component) bool, error) {
	filter := vobject.Filter{Name: "VCARD"}
	if e := t.filterOf(body); e != nil {
		parser := &filterParser{kind: t}
		filter.Any = anyOf(e)
		parts, err := parser.children(e)
		if err != nil {
			return nil, err
		}

		for _, p := range parts {
			one, err := parser.prop(p)
			if err != nil {
				return nil, err
			}
			one.Any = anyOf(p)
			filter.Props = append(filter.Props, one)
		}
	}
	return vobject.NewQuery(filter, &vobject.Zone{}).Matches, nil
}

func (fp *filterParser) prop(e *davxml.Element) (p vobject.PropFilter, err error) {
	p.Name = upper(e.Attr("name"))
	if e.Name.Local != "prop-filter" || p.Name == "" {
		return p, fp.unsupported()
	}

	parts, err := fp.children(e)
	if err != nil {
		return p, err
	}

	for _, part := range parts {
		switch part.Name.Local {
		case "is-not-defined":
			p.Absent = true
		case "time-range":
			p.Range, err = fp.timeRange(part)
			if err != nil {
				return p, err
			}
		case "text-match":
			text, err := fp.text(part)
			if err != nil {
				return p, err
			}
			p.Texts = append(p.Texts, text)
		case "param-filter":
			param, err := fp.param(part)
			if err != nil {
				return p, err
			}
			p.Params = append(p.Params, param)
		default:
			return p, fp.unsupported()
		}
	}
	return p, nil
}

func (fp *filterParser) param(e *davxml.Element) (p vobject.ParamFilter, err error) {
	p.Name = upper(e.Attr("name"))
	if p.Name == "" {
		return p, fp.unsupported()
	}

	parts, err := fp.children(e)
	if err != nil {
		return p, err
	}

	for _, part := range parts {
		switch part.Name.Local {
		case "is-not-defined":
			p.Absent = true
		case "text-match":
			text, err := fp.text(part)
			if err != nil {
				return p, err
			}
			p.Text = &text
		default:
			return p, fp.unsupported()
		}
	}
	return p, nil
}

func (fp *filterParser) text(e *davxml.Element) (t vobject.TextMatch, err error) {
	t = vobject.TextMatch{Collation: e.Attr("collation"), MatchType: e.Attr("match-type"), Negate: e.Attr("negate-condition") == "yes"}
	if t.Collation == "" || t.Collation == "default" {
		t.Collation = fp.kind.collation
	}

	if t.MatchType == "" {
		t.MatchType = "contains"
	}
	if !slices.Contains(vobject.Collations, t.Collation) {
		return t, objectError(http.StatusForbidden, fp.kind, "supported-collation", nil)
	}
	if !slices.Contains(vobject.MatchTypes, t.MatchType) {
		return t, fp.unsupported()
	}

	t.Value = vobject.Collate(t.Collation, e.Text())
	return t, nil
}
