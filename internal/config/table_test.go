package config

import (
	"bytes"
	"slices"
	"strings"
	"testing"

	"github.com/cohortd/cohort/internal/config/syntax"
)

func TestTable(t *testing.T) {
	rows := table(newReader(nil))
	names := map[string]bool{}
	for _, o := range rows {
		for _, name := range append(slices.Clone(o.aliases), o.name) {
			if names[name] {
				t.Errorf("option %s has two rows", name)
			}
			if k := known(name); k.class != unknown {
				t.Errorf("option %s is in the table and among uWSGI's that are not", name)
			}
			names[name] = true
		}
		if !slices.Contains(Groups(), o.group) || (o.set == nil) == (o.now == nil) {
			t.Errorf("option %s is in group %q, set %v, now %v", o.name, o.group, o.set != nil, o.now != nil)
		}
		if argument, what, found := o.splitHelp(); o.kind != yesNo && o.kind != mark && !found || what == "" || strings.Contains(what, "\n") {
			t.Errorf("option %s has the help %q %q", o.name, argument, what)
		}
	}
}

// Options that many files have must be known by what becomes of them.
func TestKnown(t *testing.T) {
	for name, want := range map[string]class{
		"touch-signal": refused, "spooler": refused, "pam": refused, "tuntap-router": refused, "snmp": accepted,
		"processes": accepted, "threads": accepted, "cheaper": accepted, "gevent": accepted, "legion-freq": accepted,
		"wsgi-file": refused, "module": refused, "php-docroot": refused, "emperor": refused, "zerg": refused, "namespace": refused, "symcall": refused,
		"offload-threads": silent, "cluster-join": unknown, "": unknown,
	} {
		if got := known(name); got.class != want {
			t.Errorf("known(%q) = class %d, want %d", name, got.class, want)
		}
	}
	for name, o := range uwsgiOptions() {
		if o.class == unknown || !syntax.IsName(name) || (o.class == accepted || o.class == refused) && o.why == "" {
			t.Errorf("known(%q) = %+v", name, o)
		}
	}
}

func TestHelpAndMarkdown(t *testing.T) {
	var help, markdown bytes.Buffer
	Help(&help, Search())
	Markdown(&markdown)
	for _, o := range table(newReader(nil)) {
		if !strings.Contains(help.String(), "--"+o.name+"\n") && !strings.Contains(help.String(), "--"+o.name+" ") {
			t.Errorf("Help does not have %s", o.name)
		}
		for _, name := range append(slices.Clone(o.aliases), o.name) {
			if !strings.Contains(markdown.String(), "`"+name+"`") {
				t.Errorf("Markdown does not have %s", name)
			}
		}
	}
	for name := range uwsgiOptions() {
		if !strings.Contains(markdown.String(), "`"+name+"`") {
			t.Errorf("Markdown does not have %s", name)
		}
	}
	if !strings.Contains(markdown.String(), "| `cluster-role` | `voter\\|client` | voter |") {
		t.Error("Markdown does not escape |")
	}
}

func TestSearch(t *testing.T) {
	for words, want := range map[string]string{
		"legion-quorum":  "legion-quorum works",
		"set-ph":         "set-placeholder works",
		"wsgi-file":      "wsgi-file cannot be",
		"threads":        "threads no effect",
		"quorum VOTES":   "legion-quorum works",
		"old secret":     "cluster-old-secret works,legion-old-secret works",
		"caches cache2":  "cache2 works",
		"nothing at all": "",
	} {
		var got []string
		for _, o := range Search(strings.Fields(words)...) {
			got = append(got, o.Name+" "+o.Fate)
		}
		if strings.Join(got, ",") != want {
			t.Errorf("Search(%s) = %q, want %s", words, got, want)
		}
	}
	for _, o := range Search("legions") {
		if o.Group != "legions" {
			t.Errorf("Search(legions) gives %+v", o)
		}
	}
}
