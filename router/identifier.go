package router

import (
	"fmt"
	"net/url"
	"strings"
)

// An Identifier is a Template for a value that the router and the application must agree on, such as an API key.
// Applications differ in which of several values they use, so an Identifier detects requests that supply more than one.
// It also decodes query parameters and cookies, so that one value cannot be spelled in many ways.
type Identifier struct {
	Template
	checks []func(*Request) error
}

// ParseIdentifier is like ParseTemplate, but returns an Identifier.
func (s *RuleScope) ParseIdentifier(src string) Identifier {
	var id Identifier
	s.identifier = &id
	id.Template = s.ParseTemplate(src)
	s.identifier = nil
	return id
}

// Check returns an error if r repeats a header, query parameter or cookie that the template reads.
func (id Identifier) Check(r *Request) error {
	for _, check := range id.checks {
		if err := check(r); err != nil {
			return err
		}
	}
	return nil
}

// addVariable adds the check for a request variable, if it comes from a header. Other spellings of the header's name
// are rejected even on their own: the router ignores them, but an application may not.
func (id *Identifier) addVariable(name string) {
	field, isHeader := strings.CutPrefix(name, "HTTP_")
	if !isHeader && name != "CONTENT_TYPE" {
		return
	}
	field = strings.Map(hyphenate, field)
	id.checks = append(id.checks, func(r *Request) error {
		if r.HasAddedVar(name) {
			return nil
		}
		for sent, values := range r.HTTP.Header {
			switch {
			case len(sent) != len(field) || !strings.EqualFold(strings.Map(hyphenate, sent), field):
			case strings.ContainsFunc(sent, isUnsafeHeaderRune):
				return fmt.Errorf("the header %s must be spelled with hyphens", field)
			case len(values) > 1:
				return fmt.Errorf("the header %s is repeated", field)
			}
		}
		return nil
	})
}

func hyphenate(c rune) rune {
	if isUnsafeHeaderRune(c) {
		return '-'
	}
	return c
}

// pairFormat describes a request variable that holds NAME=VALUE pairs.
type pairFormat struct {
	variable, noun, separators string
	unescape                   func(string) (string, error)
}

var (
	queryFormat  = pairFormat{"QUERY_STRING", "query parameter", "&;", url.QueryUnescape} // some applications still split at ;
	cookieFormat = pairFormat{"HTTP_COOKIE", "cookie", ";", url.PathUnescape}
)

// addPair adds the check for a query parameter or cookie, and returns a VarFunc for its decoded value.
func (id *Identifier) addPair(f pairFormat, name string) VarFunc {
	base := baseVar(f.variable)
	find := func(r *Request) (value string, count int) {
		text, _ := r.lookup(f.variable, base)
		for pair := range strings.FieldsFuncSeq(text, func(c rune) bool { return strings.ContainsRune(f.separators, c) }) {
			if k, v, _ := strings.Cut(pair, "="); strings.EqualFold(f.decode(k), name) {
				value, count = f.decode(v), count+1
			}
		}
		return value, count
	}
	id.checks = append(id.checks, func(r *Request) error {
		if _, count := find(r); count > 1 {
			return fmt.Errorf("the %s %s is repeated", f.noun, name)
		}
		return nil
	})
	return func(r *Request) string {
		value, _ := find(r)
		return value
	}
}

// decode removes surrounding spaces and quotes, and valid percent-encoding.
func (f pairFormat) decode(text string) string {
	text = strings.Trim(text, " \t\"")
	if decoded, err := f.unescape(text); err == nil {
		return decoded
	}
	return text
}
