package webdav

import (
	"net/http"
	"slices"
	"strings"

	"github.com/cohortd/cohort/internal/webdav/davxml"
	"github.com/cohortd/cohort/internal/webdav/vobject"
)

// maxFilters limits the number of elements in a filter, and thus the comparisons per object.
const mostFilters = 200

// filterParser parses the filter of an addressbook-query or calendar-query report.
type filterReader struct {
	kind  *bookKind
	count int
}

func upper(name string) string { return strings.ToUpper(strings.TrimSpace(name)) }

// filterOf returns the filter element of a query, or nil.
func (k *bookKind) filterOf(body *davxml.Element) *davxml.Element {
	for _, e := range body.Children() {
		if e.Name == (davxml.Name{Space: k.element.Space, Local: "filter"}) {
			return e
		}
	}
	return nil
}

// unsupported returns the error for a filter that is not understood. Ignoring part of a filter would give wrong
// results.
func (r *filterReader) unsupported() error {
	return failEntry(http.StatusForbidden, r.kind, "supported-filter", nil)
}

// children returns the child elements of e. It rejects elements from other namespaces and enforces maxFilters.
func (r *filterReader) parts(e *davxml.Element) (parts []*davxml.Element, err error) {
	for _, p := range e.Children() {
		if p.Name.Space != r.kind.element.Space {
			return nil, r.unsupported()
		}
		if r.count++; r.count > mostFilters {
			return nil, r.unsupported()
		}
		parts = append(parts, p)
	}
	return parts, nil
}

// anyOf reports whether the test attribute of e is anyof, which is the default (RFC 6352, section 10.5).
func anyOf(e *davxml.Element) bool { return e.Attr("test") != "allof" }

// cardFilter parses the filter of an addressbook-query report.
func cardFilter(k *bookKind, _ *call, body *davxml.Element) (func(*vobject.Component) bool, error) {
	filter := vobject.Filter{Name: "VCARD"}
	if e := k.filterOf(body); e != nil {
		r := &filterReader{kind: k}
		filter.Any = anyOf(e)
		parts, err := r.parts(e)
		if err != nil {
			return nil, err
		}
		for _, p := range parts {
			one, err := r.prop(p)
			if err != nil {
				return nil, err
			}
			one.Any = anyOf(p)
			filter.Props = append(filter.Props, one)
		}
	}
	return vobject.NewQuery(filter, &vobject.Zone{}).Matches, nil
}

func (r *filterReader) prop(e *davxml.Element) (p vobject.PropFilter, err error) {
	if p.Name = upper(e.Attr("name")); e.Name.Local != "prop-filter" || p.Name == "" {
		return p, r.unsupported()
	}
	parts, err := r.parts(e)
	if err != nil {
		return p, err
	}
	for _, part := range parts {
		switch part.Name.Local {
		case "is-not-defined":
			p.Absent = true
		case "time-range":
			if p.Range, err = r.timeRange(part); err != nil {
				return p, err
			}
		case "text-match":
			text, err := r.text(part)
			if err != nil {
				return p, err
			}
			p.Texts = append(p.Texts, text)
		case "param-filter":
			param, err := r.param(part)
			if err != nil {
				return p, err
			}
			p.Params = append(p.Params, param)
		default:
			return p, r.unsupported()
		}
	}
	return p, nil
}

func (r *filterReader) param(e *davxml.Element) (p vobject.ParamFilter, err error) {
	if p.Name = upper(e.Attr("name")); p.Name == "" {
		return p, r.unsupported()
	}
	parts, err := r.parts(e)
	if err != nil {
		return p, err
	}
	for _, part := range parts {
		switch part.Name.Local {
		case "is-not-defined":
			p.Absent = true
		case "text-match":
			text, err := r.text(part)
			if err != nil {
				return p, err
			}
			p.Text = &text
		default:
			return p, r.unsupported()
		}
	}
	return p, nil
}

func (r *filterReader) text(e *davxml.Element) (t vobject.Text, err error) {
	t = vobject.Text{Collation: e.Attr("collation"), Kind: e.Attr("match-type"), Negate: e.Attr("negate-condition") == "yes"}
	if t.Collation == "" || t.Collation == "default" {
		t.Collation = r.kind.collation
	}
	if t.Kind == "" {
		t.Kind = "contains"
	}
	if !slices.Contains(vobject.Collations, t.Collation) {
		return t, failEntry(http.StatusForbidden, r.kind, "supported-collation", nil)
	}
	if !slices.Contains(vobject.Kinds, t.Kind) {
		return t, r.unsupported()
	}
	t.Value = vobject.Collate(t.Collation, e.Text())
	return t, nil
}
