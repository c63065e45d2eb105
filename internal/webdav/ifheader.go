package webdav

import (
	"errors"
	"slices"
	"strings"
)

// ifHeader is a parsed If header (RFC 4918, section 10.4). It is true if any of its lists is true.
type ifHeader []ifList

// ifList is one parenthesized list of an If header. It is true if all its conditions are true.
type ifList struct {
	tagged     bool
	resource   string // URL from the resource tag; if untagged, the list applies to the request URL
	conditions []ifCondition
}

// ifCondition is one condition of an If header. Exactly one of token (a state token) and tag (an entity tag) is set.
type ifCondition struct {
	not        bool
	token, tag string
}

var errMalformedIf = errors.New("malformed If header (see RFC 4918, section 10.4)")

// maxConditions limits the number of lookups that one If header can cause.
const maxConditions = 1000

func parseIf(lines []string) (ifHeader, error) {
	p := ifParser{rest: strings.Join(lines, " ")}
	p.skipSpace()
	if p.rest == "" {
		if len(lines) > 0 {
			return nil, errMalformedIf
		}
		return nil, nil
	}

	var header ifHeader
	tagged := p.rest[0] == '<'
	resource := ""
	listed := false // whether a list followed the last resource tag
	count := 0
	for p.rest != "" {
		switch {
		case p.rest[0] == '<' && tagged && (listed || resource == ""):
			if resource = p.between('<', '>'); resource == "" {
				return nil, errMalformedIf
			}
			listed = false
		case p.rest[0] == '(':
			list, ok := p.list()
			if count += len(list); !ok || count > maxConditions {
				return nil, errMalformedIf
			}
			header = append(header, ifList{tagged, resource, list})
			listed = true
		default:
			return nil, errMalformedIf
		}
		p.skipSpace()
	}

	if !listed {
		return nil, errMalformedIf
	}
	return header, nil
}

type ifParser struct{ rest string }

func (p *ifParser) skipSpace() { p.rest = strings.TrimLeft(p.rest, " \t") }

// between consumes and returns the text between two delimiters. It returns "" if a delimiter is missing or the text is
// empty.
func (p *ifParser) between(open, end byte) string {
	if p.rest == "" || p.rest[0] != open {
		return ""
	}

	at := strings.IndexByte(p.rest[1:], end)
	if at < 0 {
		return ""
	}

	text := p.rest[1 : at+1]
	p.rest = p.rest[at+2:]
	if strings.ContainsAny(text, " \t<>") && open == '<' {
		return ""
	}
	return text
}

func (p *ifParser) list() (conditions []ifCondition, ok bool) {
	p.rest = p.rest[1:]
	for {
		p.skipSpace()
		if strings.HasPrefix(p.rest, ")") {
			p.rest = p.rest[1:]
			return conditions, len(conditions) > 0
		}

		var c ifCondition
		if len(p.rest) >= 3 && strings.EqualFold(p.rest[:3], "not") {
			c.not = true
			p.rest = p.rest[3:]
			p.skipSpace()
		}

		if strings.HasPrefix(p.rest, "<") {
			c.token = p.between('<', '>')
		} else {
			c.tag = p.between('[', ']')
		}

		if c.token == "" && !isTag(c.tag) {
			return nil, false
		}
		conditions = append(conditions, c)
	}
}

// isTag reports whether text is a syntactically valid entity tag.
func isTag(text string) bool {
	text = strings.TrimPrefix(text, "W/")
	return len(text) >= 2 && text[0] == '"' && strings.IndexByte(text[1:], '"') == len(text)-2
}

// tokens returns the lock tokens that the client submitted.
func (h ifHeader) tokens() (tokens []string) {
	for _, list := range h {
		for _, c := range list.conditions {
			if c.token != "" && !c.not && !slices.Contains(tokens, c.token) {
				tokens = append(tokens, c.token)
			}
		}
	}
	return tokens
}

// eval reports whether any list of the header is true. state returns the lock tokens and ETag of the resource to which
// a list applies.
func (h ifHeader) eval(state func(list ifList) (tokens []string, tag string, err error)) (bool, error) {
	if len(h) == 0 {
		return true, nil
	}

	for _, list := range h {
		tokens, tag, err := state(list)
		if err != nil {
			return false, err
		}
		failed := func(c ifCondition) bool {
			is := (c.tag != "" && c.tag == tag) || (c.token != "" && slices.Contains(tokens, c.token))
			return is == c.not
		}
		if !slices.ContainsFunc(list.conditions, failed) {
			return true, nil
		}
	}
	return false, nil
}
