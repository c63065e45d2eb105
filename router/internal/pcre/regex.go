package pcre

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/dlclark/regexp2"
)

// A pattern that looks around or back may search this long, this often; only such patterns can need it.
//
// The time is that on the wall, by a clock that a goroutine of regexp2 moves on. On a busy machine a search
// of microseconds seems to take too long when it, or that goroutine, has to wait for a processor. Then it
// succeeds when tried again; a bad pattern does not.
const (
	regexTimeout  = 250 * time.Millisecond
	regexAttempts = 4
)

var ErrTimeout = errors.New("the regular expression searched for too long")

// Regexp is a pattern with PCRE's meaning. What is only a text is looked for as that. The rest runs on package regexp, whose time grows with the text and no
// faster, unless the pattern looks around or back, or the text ends in a line feed and the pattern asks
// whether it does.
type Regexp struct {
	source  string
	literal *literal        // nil when the pattern is more than a text
	linear  *regexp.Regexp  // nil when the pattern is more than it can do
	greedy  *regexp2.Regexp // nil when it is never needed
	newline bool            // a line feed at the end is for the backtracking engine
}

func Compile(source string) (*Regexp, error) {
	p, err := parsePattern(source)
	if err != nil {
		return nil, err
	}
	if l := literalOf(p); l != nil {
		return &Regexp{source: source, literal: l}, nil
	}
	simple, full := dialect{re2: true}, dialect{}
	simple.write(p.root)
	full.write(p.root)
	x := &Regexp{source: source, newline: full.newline}
	if !full.backtracks {
		x.linear, _ = regexp.Compile(simple.out.String()) // fails for counts beyond 1000
	}
	if x.linear == nil || x.newline {
		x.greedy, err = regexp2.Compile(full.out.String(), regexp2.None)
		if err != nil {
			return nil, fmt.Errorf("not understood: %w", err)
		}
		x.greedy.MatchTimeout = regexTimeout
	}
	return x, nil
}

// Scratch is where a text is written in the engine's alphabet. What is found does not depend on it.
type Scratch struct {
	Bytes *[]byte
	Runes *[]rune
}

// NewScratch returns empty scratch buffers.
func NewScratch() Scratch { return Scratch{new([]byte), new([]rune)} }

// String returns the source text of the pattern.
func (x *Regexp) String() string { return x.source }

func (x *Regexp) backtracks(text string) bool {
	return x.linear == nil || x.newline && strings.HasSuffix(text, "\n")
}

func (x *Regexp) Match(text string, w Scratch) (bool, error) {
	if x.literal != nil {
		return x.literal.index(text) >= 0, nil
	}
	if x.backtracks(text) {
		runes := w.privateRunes(text)
		return patiently(func() (bool, error) { return x.greedy.MatchRunes(runes) })
	}
	if isASCII(text) {
		return x.linear.MatchString(text), nil
	}
	return x.linear.Match(w.privateBytes(text)), nil
}

// patiently searches until it is clear that the pattern, not the machine, is slow.
func patiently[T any](search func() (T, error)) (found T, err error) {
	for range regexAttempts {
		if found, err = search(); err == nil {
			return found, nil
		}
	}
	return found, ErrTimeout
}

// find gives the positions of the match and its groups, as package regexp does, or nil.
func (x *Regexp) FindSubmatchIndex(text string, w Scratch) ([]int, error) {
	if x.literal != nil {
		if at := x.literal.index(text); at >= 0 {
			return []int{at, at + len(x.literal.text)}, nil
		}
		return nil, nil
	}
	if x.backtracks(text) {
		runes := w.privateRunes(text)
		m, err := patiently(func() (*regexp2.Match, error) { return x.greedy.FindRunesMatch(runes) })
		if m == nil || err != nil {
			return nil, err
		}
		var at []int
		for _, g := range m.Groups() {
			if len(g.Captures) == 0 {
				at = append(at, -1, -1)
				continue
			}
			at = append(at, g.Index, g.Index+g.Length)
		}
		return at, nil
	}
	if isASCII(text) {
		return x.linear.FindStringSubmatchIndex(text), nil
	}
	mapped := w.privateBytes(text)
	at := x.linear.FindSubmatchIndex(mapped)
	for i, n := range at {
		if n > 0 {
			at[i] = utf8.RuneCount(mapped[:n]) // a character for each byte
		}
	}
	return at, nil
}

func isASCII(text string) bool {
	for i := range len(text) {
		if text[i] >= 0x80 {
			return false
		}
	}
	return true
}

// privateBytes writes bytes as the characters that stand for them.
func (w Scratch) privateBytes(text string) []byte {
	start := len(*w.Bytes)
	for i := range len(text) {
		*w.Bytes = utf8.AppendRune(*w.Bytes, private(text[i]))
	}
	return (*w.Bytes)[start:]
}

func (w Scratch) privateRunes(text string) []rune {
	runes := (*w.Runes)[:0]
	for i := range len(text) {
		runes = append(runes, private(text[i]))
	}
	*w.Runes = runes
	return runes
}
