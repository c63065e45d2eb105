package router

import (
	"fmt"

	"github.com/cohortd/cohort/router/internal/pcre"
)

// Expression compiles a regular expression as rules have them, for what is no rule. A text on which the search
// takes too long does not match.
func Expression(source string) (matches func(text string) bool, err error) {
	x, err := pcre.Compile(source)
	if err != nil {
		return nil, fmt.Errorf("regular expression %q: %w", source, err)
	}
	return func(text string) bool {
		is, err := x.Match(text, pcre.NewScratch())
		return is && err == nil
	}, nil
}

// Matcher compiles a regular expression of uWSGI's for who is not a rule. A search that takes too long has found nothing.
func Matcher(source string) (func(text string) bool, error) {
	x, err := pcre.Compile(source)
	if err != nil {
		return nil, err
	}
	return func(text string) bool {
		found, err := x.Match(text, pcre.NewScratch())
		return found && err == nil
	}, nil
}

// matched matches text, and remembers the groups for the rule that is running.
func (r *Request) matched(x *pcre.Regexp, text string, groups bool) (bool, error) {
	w := pcre.Scratch{Bytes: &r.scratch, Runes: &r.runes}
	if !groups {
		return x.Match(text, w)
	}
	at, err := x.FindSubmatchIndex(text, w)
	r.match = match{text, at}
	return at != nil, err
}
