package webdav

import (
	"bytes"
	"reflect"
	"strings"
	"testing"
)

// What cannot be read is refused: without it the rest may hold where the whole does not.
func TestMalformedIf(t *testing.T) {
	for _, text := range []string{`(<a b> ["e"])`, `<a> <b> (<c>)`, `(<a>`, `(<a>) x`, `<a b> (<c>)`} {
		if header, err := parseIf([]string{text}); err == nil {
			t.Errorf("parseIf(%q) = %+v, want an error", text, header)
		}
	}
}

// A header that is taken has lists that are not empty, and does not depend on spaces around it.
func FuzzIf(f *testing.F) {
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

// What was read is written as XML that reads the same.
func FuzzXML(f *testing.F) {
	for _, seed := range []string{
		`<D:propfind xmlns:D="DAV:"><D:prop><x:a xmlns:x="urn:x"/></D:prop></D:propfind>`, `<a xmlns="u"><b xmlns=""><c xml:lang="de" d="&amp;">t</c></b></a>`,
		`<a xmlns:p="1"><p:b xmlns:p="2" p:c=""/><p:d/></a>`, `<!DOCTYPE a><a/>`, `<a><![CDATA[<]]></a>`, `<a><![CDATA[]]></a>`, `<a b="&#10;">&#13;</a>`,
	} {
		f.Add([]byte(seed))
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		root, err := readXML(bytes.NewReader(body))
		if err != nil || root == nil {
			return
		}
		text := root.outer()
		again, err := readXML(strings.NewReader(text))
		if err != nil {
			t.Fatalf("%q becomes %q, which cannot be read: %v", body, text, err)
		}
		if !same(root, again) {
			t.Fatalf("%q becomes %q, which is something else", body, text)
		}
		if once := again.outer(); once != text {
			t.Fatalf("%q is not stable: %q", text, once)
		}
	})
}

// same compares what RFC 4918, 4.3, wants kept.
func same(a, b *element) bool {
	if a.name != b.name || a.lang != b.lang || len(a.attrs) != len(b.attrs) || plain(a.text()) != plain(b.text()) || len(a.elements()) != len(b.elements()) {
		return false
	}
	for i := range a.attrs {
		if a.attrs[i].name != b.attrs[i].name || plain(a.attrs[i].value) != plain(b.attrs[i].value) {
			return false
		}
	}
	for i, child := range a.elements() {
		if !same(child, b.elements()[i]) {
			return false
		}
	}
	return true
}

// plain is a text as XML can say it.
func plain(text string) string {
	return strings.Map(func(r rune) rune {
		if escapeRune(r, 3) == "\ufffd" {
			return '\ufffd'
		}
		return r
	}, strings.ToValidUTF8(text, "\ufffd"))
}

func FuzzPacked(f *testing.F) {
	small, _ := properties{{xmlName{"urn:x", "a"}, "de", "<b/>"}, {xmlName{"", "c"}, "", ""}}.pack()
	large, _ := properties{{xmlName{"urn:x", "a"}, "", strings.Repeat("long ", 1000)}}.pack()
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

// No path leads out of a share, whatever a client sends.
func FuzzName(f *testing.F) {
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
