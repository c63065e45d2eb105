package pcre

import (
	"errors"
	"io"
	"regexp/syntax"
	"strings"
)

// The work of a linear match is at most the product of the bytes of the text and the instructions of the pattern.
const (
	costlyWork   = 256 << 10 // a few milliseconds; smaller matches keep the optimizations that package regexp has for strings
	workPerYield = 32 << 10
)

// ErrAbandoned is returned when a [Yielder] has ended a match.
var ErrAbandoned = errors.New("regular expression match abandoned: the server is overloaded and the connection is closed")

// Yielder divides the CPU time of an overloaded server among its clients.
type Yielder interface {
	// Yield blocks while other clients have their turn. It returns false if costly work should be abandoned.
	Yield() bool
}

// programSize returns the number of instructions of a pattern for package regexp, or 0 if it is invalid.
func programSize(pattern string) int {
	tree, err := syntax.Parse(pattern, syntax.Perl)
	if err != nil {
		return 0
	}

	program, err := syntax.Compile(tree.Simplify())
	if err != nil {
		return 0
	}
	return len(program.Inst)
}

// costlyInput returns a reader of text if the match must yield, and otherwise nil.
func (r *Regexp) costlyInput(text string, turns Yielder) *yieldingReader {
	isCostly := func(length int) bool { return int64(length)*int64(r.size) >= costlyWork }
	if turns == nil || !isCostly(len(text)) {
		return nil
	}

	// In a string, package regexp skips to the literal prefix at almost no cost, such as to one name in a large cookie.
	if prefix, _ := r.linear.LiteralPrefix(); isASCII(prefix) {
		start := strings.Index(text, prefix)
		if start < 0 || !isCostly(len(text)-start) {
			return nil
		}
	}
	return &yieldingReader{rest: text, turns: turns, workPerByte: r.size}
}

// yieldingReader passes a text to package regexp, and yields at regular intervals.
type yieldingReader struct {
	rest        string
	turns       Yielder
	workPerByte int
	work        int   // since the last yield
	err         error // package regexp takes any error for the end of the text, so the caller must check it
}

// ReadRune implements io.RuneReader. Every rune has the size 1, so the indexes of a match are those of the original bytes.
func (y *yieldingReader) ReadRune() (rune, int, error) {
	if y.rest == "" {
		return 0, 0, io.EOF
	}

	y.work += y.workPerByte
	if y.work >= workPerYield {
		y.work = 0
		if !y.turns.Yield() {
			y.err = ErrAbandoned
			return 0, 0, y.err
		}
	}

	next := y.rest[0]
	y.rest = y.rest[1:]
	return byteToRune(next), 1, nil
}
