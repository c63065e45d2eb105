package report

import (
	"maps"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"
)

// Hidden stands in the place of a secret.
const Hidden = "[hidden]"

// Filter takes out of events what nobody else may read: values with the name of a secret, passwords in URLs, and secrets
// that it was told, wherever they stand.
type Filter struct {
	known *regexp.Regexp
	raw   []string // secrets that are no UTF-8: no pattern can have them
}

// shortSecret is one that may well be part of a harmless word.
const shortSecret = 6

// NewFilter knows these secrets.
func NewFilter(secrets ...string) Filter {
	var f Filter
	var all []string
	for _, s := range secrets {
		switch quoted := regexp.QuoteMeta(s); {
		case s == "":
		case !utf8.ValidString(s):
			f.raw = append(f.raw, s)
		case len(s) < shortSecret:
			all = append(all, `\b`+quoted+`\b`)
		default:
			all = append(all, quoted)
		}
	}
	// The longest first: of two where one begins the other, nothing must be left.
	longest := func(a, b string) int { return len(b) - len(a) }
	slices.SortFunc(f.raw, longest)
	slices.SortFunc(all, longest)
	if len(all) > 0 {
		f.known = regexp.MustCompile(strings.Join(all, "|"))
	}
	return f
}

// secretWords are in the names of secrets, and secretEnds at the end of them: what has passed is none.
const (
	secretWords = `password|passwd|passphrase|secret|token|(?:api|access|private)[_-]?key|bindpw|session|credential`
	secretEnds  = `pass|pwd`
	secretNames = `[\w.-]*(?:(?:` + secretWords + `)[\w.-]*|` + secretEnds + `)`
	// A value is in quotes within a text in quotes, or pieces as a shell has them. Of these only the first may begin with a blank or the
	// like in its quotes: elsewhere the quote is the end of what the value stands in.
	secretPiece = `\\.|[^\s,;&"'\\]`
	secretValue = `(\\"[^"]*"|(?:"(?:\\.|[^"\\])*"|'[^']*'|` + secretPiece + `)(?:\\''[^']*'|"'"'[^']*'|"[^\s,;:}\])"](?:\\.|[^"\\])*"|'[^\s,;:}\])'][^']*'|` + secretPiece + `)*)`
)

var (
	secretName  = regexp.MustCompile(`(?i)authorization|cookie|` + secretWords + `|(?:` + secretEnds + `)$`)
	secretField = regexp.MustCompile(`(?i)((?:authorization|cookie)\\?["']?\s*[:=])[^\r\n]*`) // its value may have anything but an end of line
	secretPair  = regexp.MustCompile(`(?i)(` + secretNames + `\\?["']?\s*[:=]\s*)` + secretValue)
	secretFlag  = regexp.MustCompile(`(?i)((?:--?` + secretNames + `|\bbearer)\s+)` + secretValue)
	secretQuery = regexp.MustCompile(`(?i)([?&](?:key|code|sig|signature|auth|jwt|sid)=)[^\s&"'#]+`)
	secretUser  = regexp.MustCompile(`(://)[^/@\s"']+@`)
)

// Mask puts a mark in the place of each value that has the name of a secret.
func Mask(text, mark string) string {
	text = secretPair.ReplaceAllString(text, "${1}"+mark)
	text = secretFlag.ReplaceAllString(text, "${1}"+mark)
	return secretQuery.ReplaceAllString(text, "${1}"+mark)
}

// Text hides secrets in a text.
func (f Filter) Text(text string) string {
	for _, secret := range f.raw {
		text = strings.ReplaceAll(text, secret, Hidden)
	}
	if f.known != nil {
		text = f.known.ReplaceAllLiteralString(text, Hidden)
	}
	text = Mask(secretField.ReplaceAllString(text, "${1} "+Hidden), Hidden)
	return secretUser.ReplaceAllString(text, "${1}"+Hidden+"@")
}

// Event is e without secrets. Nothing that e refers to is changed.
func (f Filter) Event(e Event) Event {
	e.Text, e.Key = f.Text(e.Text), f.Text(e.Key)
	e.Tags = f.values(e.Tags)
	if e.Request != nil {
		r := *e.Request
		r.URL, r.Header = f.Text(r.URL), f.values(r.Header)
		e.Request = &r
	}
	return e
}

func (f Filter) values(of map[string]string) map[string]string {
	of = maps.Clone(of)
	for name, value := range of {
		if of[name] = f.Text(value); secretName.MatchString(name) {
			of[name] = Hidden
		}
	}
	return of
}
