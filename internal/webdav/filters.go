package webdav

import (
	"net/http"
	"slices"
	"strings"

	"github.com/cohortd/cohort/internal/webdav/book"
)

// mostFilters bounds how much each entry of a book is compared with.
const mostFilters = 200

// filterReader reads the filter of a query.
type filterReader struct {
	kind  *bookKind
	count int
}

func upper(name string) string { return strings.ToUpper(strings.TrimSpace(name)) }

// filterOf is the filter element in the body of a query, or nil.
func (k *bookKind) filterOf(body *element) *element {
	for _, e := range body.elements() {
		if e.name == (xmlName{k.element.space, "filter"}) {
			return e
		}
	}
	return nil
}

// unsupported says that a filter has something in it that is not understood: it must not be left out.
func (r *filterReader) unsupported() error {
	return failEntry(http.StatusForbidden, r.kind, "supported-filter", nil)
}

// parts gives the local names of elements that belong to filters.
func (r *filterReader) parts(e *element) (parts []*element, err error) {
	for _, p := range e.elements() {
		if p.name.space != r.kind.element.space {
			return nil, r.unsupported()
		}
		if r.count++; r.count > mostFilters {
			return nil, r.unsupported()
		}
		parts = append(parts, p)
	}
	return parts, nil
}

// anyOf reads the attribute test (RFC 6352, 10.5).
func anyOf(e *element) bool { return e.attribute("test") != "allof" }

// cardFilter reads the filter of an addressbook-query.
func cardFilter(k *bookKind, _ *call, body *element) (func(*book.Component) bool, error) {
	filter := book.Filter{Name: "VCARD"}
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
	return book.NewQuery(filter, &book.Zone{}).Matches, nil
}

func (r *filterReader) prop(e *element) (p book.PropFilter, err error) {
	if p.Name = upper(e.attribute("name")); e.name.local != "prop-filter" || p.Name == "" {
		return p, r.unsupported()
	}
	parts, err := r.parts(e)
	if err != nil {
		return p, err
	}
	for _, part := range parts {
		switch part.name.local {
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

func (r *filterReader) param(e *element) (p book.ParamFilter, err error) {
	if p.Name = upper(e.attribute("name")); p.Name == "" {
		return p, r.unsupported()
	}
	parts, err := r.parts(e)
	if err != nil {
		return p, err
	}
	for _, part := range parts {
		switch part.name.local {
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

func (r *filterReader) text(e *element) (t book.Text, err error) {
	t = book.Text{Collation: e.attribute("collation"), Kind: e.attribute("match-type"), Negate: e.attribute("negate-condition") == "yes"}
	if t.Collation == "" || t.Collation == "default" {
		t.Collation = r.kind.collation
	}
	if t.Kind == "" {
		t.Kind = "contains"
	}
	if !slices.Contains(book.Collations, t.Collation) {
		return t, failEntry(http.StatusForbidden, r.kind, "supported-collation", nil)
	}
	if !slices.Contains(book.Kinds, t.Kind) {
		return t, r.unsupported()
	}
	t.Value = book.Collate(t.Collation, e.text())
	return t, nil
}
