package webdav

import (
	"reflect"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/webdav/davxml"
)

// A malformed If header is rejected as a whole. Skipping the bad part could turn a false header into a true one.
func TestParseIfRejectsMalformedHeader(t *testing.T) {
	for _, text := range []string{`(<a b> ["e"])`, `<a> <b> (<c>)`, `(<a>`, `(<a>) x`, `<a b> (<c>)`} {
		if header, err := parseIf([]string{text}); err == nil {
			t.Errorf("parseIf(%q) = %+v, want an error", text, header)
		}
	}
}

// An accepted header has no empty lists, and surrounding spaces do not change it.
func FuzzParseIf(f *testing.F) {
	for _, seed := range []string{
		`(<urn:x>)`, `(Not <DAV:no-lock> ["a"])`, `<http://h/a> (<t>)(["e"]) </b> (Not [W/"e"])`, `(`, `()`, `<a>`, `<a> <b> (<c>)`, `(<a>) <b> (<c>)`,
	} {
		f.Add(seed)
	}

	f.Fuzz(func(t *testing.T, text string) {
		header, err := parseIf([]string{text})
		if err != nil {
			return
		}
		if len(header) == 0 {
			t.Fatalf("parseIf(%q) has no list", text)
		}

		for _, list := range header {
			if len(list.conditions) == 0 || list.tagged != (list.resource != "") {
				t.Fatalf("parseIf(%q) = %+v", text, header)
			}
			for _, c := range list.conditions {
				if (c.token == "") == (c.tag == "") {
					t.Fatalf("parseIf(%q) = %+v", text, header)
				}
			}
		}

		if again, err := parseIf([]string{" " + text + " "}); err != nil || !reflect.DeepEqual(again, header) {
			t.Fatalf("parseIf(%q) with spaces: %+v, %v", text, again, err)
		}
	})
}

func FuzzUnpackProperties(f *testing.F) {
	small, _ := properties{{davxml.Name{Space: "urn:x", Local: "a"}, "de", "<b/>"}, {davxml.Name{Space: "", Local: "c"}, "", ""}}.pack()
	large, _ := properties{{davxml.Name{Space: "urn:x", Local: "a"}, "", strings.Repeat("long ", 1000)}}.pack()
	f.Add(small)
	f.Add(large)
	f.Add([]byte{recordVersion, packedPlain, 255, 255, 255, 255, 15})

	f.Fuzz(func(t *testing.T, b []byte) {
		p, err := unpack(b)
		if err != nil {
			return
		}

		packed, err := p.pack()
		if err != nil {
			return // too large
		}
		if again, err := unpack(packed); err != nil || !reflect.DeepEqual(again, p) {
			t.Fatalf("unpack(pack(%+v)) = %+v, %v", p, again, err)
		}
	})
}

// No request path yields a name outside the share.
func FuzzCleanName(f *testing.F) {
	for _, seed := range []string{"/a/b", "/../x", "//a//", "/a/./b", "/\x00", "/.cohort-put-x", "/é"} {
		f.Add(seed)
	}

	f.Fuzz(func(t *testing.T, path string) {
		name, _, err := cleanName(path)
		if err != nil {
			return
		}

		for segment := range strings.SplitSeq(name, "/") {
			if segment == "" || segment == ".." || segment == "." && name != root || strings.ContainsRune(segment, 0) {
				t.Fatalf("cleanName(%q) = %q", path, name)
			}
		}

		m := &mount{}
		if again, _, err := cleanName(unescape(t, m.href(name, false))); err != nil || again != name {
			t.Fatalf("href of %q is %q, which is %q, %v", name, m.href(name, false), again, err)
		}
	})
}
