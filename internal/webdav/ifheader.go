package webdav

import (
	"errors"
	"slices"
	"strings"
)

// ifHeader is the header If (RFC 4918, 10.4): lists, of which one must hold.
type ifHeader []ifList

// ifList holds when all of its conditions do.
type ifList struct {
	tagged     bool
	resource   string // reference of the resource it is about, if tagged; else that of the request
	conditions []ifCondition
}

// ifCondition is a state token or an entity tag, one of them empty.
type ifCondition struct {
	not        bool
	token, tag string
}

var errIf = errors.New("the If header is not as RFC 4918, 10.4, has it")

// mostConditions bounds what one request can have looked up.
const mostConditions = 1000

func parseIf(lines []string) (ifHeader, error) {
	p := ifParser{rest: strings.Join(lines, " ")}
	p.space()
	if p.rest == "" {
		if len(lines) > 0 {
			return nil, errIf
		}
		return nil, nil
	}
	var header ifHeader
	tagged, resource := p.rest[0] == '<', ""
	listed := false // since the last tag
	count := 0
	for p.rest != "" {
		switch {
		case p.rest[0] == '<' && tagged && (listed || resource == ""):
			if resource = p.between('<', '>'); resource == "" {
				return nil, errIf
			}
			listed = false
		case p.rest[0] == '(':
			list, ok := p.list()
			if count += len(list); !ok || count > mostConditions {
				return nil, errIf
			}
			header, listed = append(header, ifList{tagged, resource, list}), true
		default:
			return nil, errIf
		}
		p.space()
	}
	if !listed {
		return nil, errIf
	}
	return header, nil
}

type ifParser struct{ rest string }

func (p *ifParser) space() { p.rest = strings.TrimLeft(p.rest, " \t") }

// between takes what stands between two bytes; empty: they are not there, or it is.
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
		p.space()
		if strings.HasPrefix(p.rest, ")") {
			p.rest = p.rest[1:]
			return conditions, len(conditions) > 0
		}
		var c ifCondition
		if len(p.rest) >= 3 && strings.EqualFold(p.rest[:3], "not") {
			c.not = true
			p.rest = p.rest[3:]
			p.space()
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

// isTag says whether a text is an entity tag.
func isTag(text string) bool {
	text = strings.TrimPrefix(text, "W/")
	return len(text) >= 2 && text[0] == '"' && strings.IndexByte(text[1:], '"') == len(text)-2
}

// tokens are the locks that the client says it knows of.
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

// holds says whether one of the lists holds. state looks up the tokens and the entity tag of a resource.
func (h ifHeader) holds(state func(list ifList) (tokens []string, tag string, err error)) (bool, error) {
	if len(h) == 0 {
		return true, nil
	}
	for _, list := range h {
		tokens, tag, err := state(list)
		if err != nil {
			return false, err
		}
		failed := func(c ifCondition) bool {
			is := c.tag != "" && c.tag == tag || c.token != "" && slices.Contains(tokens, c.token)
			return is == c.not
		}
		if !slices.ContainsFunc(list.conditions, failed) {
			return true, nil
		}
	}
	return false, nil
}
