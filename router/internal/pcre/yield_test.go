package pcre

import (
	"errors"
	"slices"
	"strings"
	"testing"
)

// fixedYielder is a Yielder with a constant result.
type fixedYielder bool

func (y fixedYielder) Yield() bool { return bool(y) }

func TestCostlyMatchHasSameResultUnlessAbandoned(t *testing.T) {
	text := strings.Repeat("a\xc3\xa4 ", 15_000) + "\nBot/7\xff"
	for _, pattern := range []string{`(?i)\b(bot)/(\d)(x)?`, `(?m)^B(.*)$`, `(\d)\xff$`, `(?s)^(.*)$`, `(cat|dog)s?`} {
		r, err := Compile(pattern)
		if err != nil {
			t.Fatal(err)
		}
		scratch := NewScratch()
		want, _ := r.FindSubmatchIndex(text, scratch)

		scratch.Turns = fixedYielder(true)
		if got, err := r.FindSubmatchIndex(text, scratch); err != nil || !slices.Equal(got, want) {
			t.Errorf("%s: FindSubmatchIndex = %v, %v; want %v", pattern, got, err, want)
		}
		if got, err := r.Match(text, scratch); err != nil || got != (want != nil) {
			t.Errorf("%s: Match = %t, %v", pattern, got, err)
		}

		scratch.Turns = fixedYielder(false)
		if got, err := r.FindSubmatchIndex(text, scratch); got != nil || !errors.Is(err, ErrAbandoned) {
			t.Errorf("%s: abandoned FindSubmatchIndex = %v, %v", pattern, got, err)
		}
		if got, err := r.Match(text, scratch); got || !errors.Is(err, ErrAbandoned) {
			t.Errorf("%s: abandoned Match = %t, %v", pattern, got, err)
		}
	}
}

func TestTextBeforeLiteralPrefixIsNotCostly(t *testing.T) {
	r, err := Compile(`sessionid=([a-f0-9]{64})`)
	if err != nil {
		t.Fatal(err)
	}

	padding := strings.Repeat("x", 8000)
	for text, want := range map[string]bool{padding: false, padding + "sessionid=": false, "sessionid=" + padding: true} {
		if got := r.costlyInput(text, fixedYielder(true)) != nil; got != want {
			t.Errorf("with the prefix at %d, costly = %t, want %t", strings.Index(text, "s"), got, want)
		}
	}
}
