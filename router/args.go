package router

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/cohortd/cohort/internal/suggest"
)

// Keys reads "key=value,key=value" as core/utils.c does: a backslash takes the next byte as it is, only the
// first = of an item counts. A key that is not among known is a mistake when it looks misspelt, else it has
// no effect, and the user is told.
func (s *Scope) Keys(args string, known ...string) (map[string]string, error) {
	keys := map[string]string{}
	for _, item := range Items(args, ',') {
		key, value, ok := strings.Cut(item, "=")
		near, misspelt := suggest.Nearest(key, known, 2)
		switch {
		case item == "":
		case !ok:
			s.Notice("%s: %q has no = and no effect", s.Action, item)
		case slices.Contains(known, key):
			keys[key] = value
		case misspelt && len(key) >= 6: // short ones are too easily near another
			return nil, fmt.Errorf("there is no key %s=; did you mean %s=?", key, near)
		default:
			s.Notice("%s: the key %s= is unknown and has no effect", s.Action, key)
		}
	}
	return keys, nil
}

// Items splits at each sep that has no backslash before it, and takes the backslashes away.
func Items(args string, sep byte) (items []string) {
	var item strings.Builder
	for i := 0; i < len(args); i++ {
		switch {
		case args[i] == '\\' && i+1 < len(args):
			i++
			item.WriteByte(args[i])
		case args[i] == sep:
			items = append(items, item.String())
			item.Reset()
		default:
			item.WriteByte(args[i])
		}
	}
	return append(items, item.String())
}

// Number reads the number at the start of text, as strtol does: blanks, a sign, digits; no digits are 0, and
// what does not fit into 64 bits is the nearest number that does.
func Number(text string) int64 {
	text = strings.TrimLeft(text, " \t\n\v\f\r")
	end := 0
	if end < len(text) && (text[end] == '-' || text[end] == '+') {
		end++
	}
	for end < len(text) && text[end] >= '0' && text[end] <= '9' {
		end++
	}
	n, _ := strconv.ParseInt(text[:end], 10, 64) // out of range gives the limit
	return n
}
