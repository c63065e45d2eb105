package router

import (
	"slices"
	"strings"
)

// decodedVars lists the variables that hold text without percent-encoding. In them, "%" and "?" are ordinary characters.
var decodedVars = []string{
	"PATH_INFO", "SCRIPT_NAME", "DOCUMENT_URI", "PATH_TRANSLATED", "SCRIPT_FILENAME", "DOCUMENT_ROOT",
	"REMOTE_USER", "REMOTE_GROUPS", "HTTPS_DN",
}

// A decodedMask marks the bytes of a string that come from one of decodedVars. It follows such text through capture
// groups and addvar:, so that the text is encoded exactly once when it becomes part of a URL. Bytes beyond the end of
// the mask are not marked.
type decodedMask []bool

func (m decodedMask) slice(from, to int) decodedMask { return m[min(from, len(m)):min(to, len(m))] }

// decodedMaskKey is the key of a request value: the decodedMask of the variable at that index of Request.vars.
type decodedMaskKey int

// varMask returns the mask of the named variable, whose value has the given length.
func (r *Request) varMask(name string, length int) decodedMask {
	if slices.Contains(decodedVars, name) {
		return slices.Repeat(decodedMask{true}, length)
	}
	for i, v := range slices.Backward(r.vars) {
		if v.name == name {
			mask, _ := r.Value(decodedMaskKey(i)).(decodedMask)
			return mask.slice(0, length)
		}
	}
	return nil
}

// addMaskedVar is like AddVar, but also records the value's mask.
func (r *Request) addMaskedVar(name, value string, mask decodedMask) {
	if len(mask) > 0 {
		r.SetValue(decodedMaskKey(len(r.vars)), mask)
	}
	r.AddVar(name, value)
}

// sourceVar returns the name of the variable whose text ${expr} yields, apart from its case.
func sourceVar(expr string) string {
	if function, arg, ok := strings.Cut(expr, "["); ok && (function == "lower" || function == "upper") {
		return strings.TrimSuffix(arg, "]")
	}
	return expr
}

// parseMaskedTemplate is like ParseTemplate, for a template on which expandMasked or expandURL is called.
func (s *RuleScope) parseMaskedTemplate(src string) Template {
	t := s.ParseTemplate(src)
	s.maskGroups = s.groups
	return s.traceGroups(t)
}

// expandMasked is like Expand, but also returns the mask of the result.
func (t Template) expandMasked(r *Request) (text string, mask decodedMask) {
	for i := range t.segments {
		segment := &t.segments[i]
		part := segment.expand(r)
		var partMask decodedMask
		switch {
		case part == "":
		case segment.copied != nil:
			partMask = segment.copied.mask
		case segment.get != nil:
			partMask = r.varMask(segment.source, len(part))
		case segment.group > 0:
			from := r.match.at[2*(segment.group-1)]
			partMask = r.match.mask.slice(from, from+len(part))
		}

		if len(partMask) > 0 {
			mask = append(mask, make(decodedMask, len(text)-len(mask))...)
			mask = append(mask, partMask...)
		}
		text += part
	}
	return text, mask
}

// urlPart is a component of a URL, represented by the punctuation that data in it may contain without encoding.
type urlPart string

const (
	urlPath  urlPart = "-._~/:@!$'()*,&+;="
	urlQuery urlPart = "-._~/:@!$'()*,"
)

func (p urlPart) allows(c byte) bool {
	return (c >= 'a' && c <= 'z') || (c >= 'A' && c <= 'Z') || (c >= '0' && c <= '9') || strings.IndexByte(string(p), c) >= 0
}

// expandURL expands a template for a URL, or for its query alone if part is urlQuery. It percent-encodes decoded text.
// Otherwise the recipient would decode that text a second time, and /%2561dmin, which rules see as /%61dmin, would
// reach /admin. Literals and other text, such as REQUEST_URI, are already encoded and are copied unchanged.
func (t Template) expandURL(r *Request, part urlPart) string {
	text, mask := t.expandMasked(r)
	return r.router.encodeMasked(text, mask, part)
}

// encodeMasked percent-encodes the bytes of text that mask marks. text starts in the given part of a URL.
func (rt *Router) encodeMasked(text string, mask decodedMask, part urlPart) string {
	if len(mask) == 0 {
		return text
	}

	const hexDigits = "0123456789ABCDEF"
	out := make([]byte, 0, len(text))
	for i, isDecoded := range mask {
		c := text[i]
		keptSlash := rt.keepSlashes && (strings.HasPrefix(text[i:], "%2f") || strings.HasPrefix(text[i:], "%2F"))
		if isDecoded && !keptSlash && !part.allows(c) {
			out = append(out, '%', hexDigits[c>>4], hexDigits[c&0xf])
			continue
		}
		if c == '?' {
			part = urlQuery
		}
		out = append(out, c)
	}
	return string(append(out, text[len(mask):]...))
}
