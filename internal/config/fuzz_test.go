package config

import (
	"cmp"
	"encoding/json"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/txtar"
)

// seeds are the inis of all scripts and examples.
func seeds(f testing.TB) []string {
	var texts []string
	scripts, err := filepath.Glob("testdata/*.txtar")
	if err != nil {
		f.Fatal(err)
	}
	more, err := filepath.Glob("testdata/language/*.txtar")
	if err != nil {
		f.Fatal(err)
	}
	for _, script := range append(scripts, more...) {
		archive, err := txtar.ParseFile(script)
		if err != nil {
			f.Fatal(err)
		}
		for _, file := range archive.Files {
			if file.Name == "node.ini" {
				texts = append(texts, string(file.Data))
			}
		}
	}
	for _, e := range newcomers {
		text, err := os.ReadFile(e)
		if err != nil {
			f.Fatal(err)
		}
		texts = append(texts, string(text))
	}
	return texts
}

// FuzzIni reads any text as an ini, and looks that each entry stands where its place says.
func FuzzIni(f *testing.F) {
	for _, text := range seeds(f) {
		f.Add(text)
	}
	f.Add("[x\n=\n%\n[]\r\n a = %(b) %%( $(")
	f.Fuzz(func(t *testing.T, text string) {
		m := newReader(nil).magic(&source{file: "node.ini", path: "/a/node.ini", format: iniFormat})
		m.text(text)
		lines := strings.Split(text, "\n")
		for _, e := range checkDocument(t, parseIni(text), text) {
			if line := lines[e.line-1]; !strings.Contains(line, e.key) || !strings.Contains(line, e.value) {
				t.Fatalf("entry %q = %q is not on line %d, %q", e.key, e.value, e.line, line)
			}
		}
	})
}

// FuzzYAML reads any text as YAML.
func FuzzYAML(f *testing.F) {
	for _, text := range formatSeeds(f, "node.yaml") {
		f.Add(text)
	}
	f.Add("uwsgi: &a {a: [*a, b], ? [c] : d}\n--- []\n---\n? !!binary x\n")
	f.Fuzz(func(t *testing.T, text string) { checkDocument(t, parseYAML(text), text) })
}

// FuzzJSON reads any text as JSON. Whoever else reads JSON finds the same options there.
func FuzzJSON(f *testing.F) {
	for _, text := range formatSeeds(f, "node.json") {
		f.Add(text)
	}
	f.Add(`{"uwsgi": {"a": [1, {"b": []}], "c": {}}} `)
	f.Fuzz(func(t *testing.T, text string) {
		entries := checkDocument(t, parseJSON(text), text)
		var plain map[string]map[string]any
		if json.Unmarshal([]byte(text), &plain) != nil {
			return
		}
		last, spelt := map[[2]string]string{}, map[[2]string]int{}
		for _, e := range entries {
			last[[2]string{e.section, e.key}] = e.value
		}
		for section, options := range plain {
			for key := range options {
				spelt[[2]string{section, strings.TrimSpace(key)}]++
			}
			for key, value := range options {
				text, isText := value.(string)
				if got := last[[2]string{section, strings.TrimSpace(key)}]; isText && got != text && strings.TrimSpace(key) == key && spelt[[2]string{section, key}] == 1 {
					t.Fatalf("%s: %q = %q, want %q", section, key, got, text)
				}
			}
		}
	})
}

// FuzzXML reads any text as XML.
func FuzzXML(f *testing.F) {
	for _, text := range formatSeeds(f, "node.xml") {
		f.Add(text)
	}
	f.Add("<uwsgi id='x'><a><b/></a><c>&lt;</c></uwsgi><uwsgi/>")
	f.Fuzz(func(t *testing.T, text string) { checkDocument(t, parseXML(text), text) })
}

// FuzzConvert converts any file. What it makes is read as the same options, unless it says what was lost.
func FuzzConvert(f *testing.F) {
	for _, text := range seeds(f) {
		f.Add(text, byte(iniFormat))
	}
	for _, text := range formatSeeds(f, "node.yaml") {
		f.Add(text, byte(yamlFormat))
	}
	for _, text := range formatSeeds(f, "node.json") {
		f.Add(text, byte(jsonFormat))
	}
	for _, lines := range []string{ // each once became something else
		"for = node\nset = %(_)=n1\nendfor", "[%]uwsgi]\nnode = n1", "[uwsgi% ]\nnode = n1", "[uwsgi%]]\nnode = n1",
		"a b = 1", "base", "a% = 1\ndata = %(a)", "ini = :x\n[x]\nbase = 1", "set = set = base = /srv%% ",
		"node% = n1", "data = /srv% ", "data = /srv/%T", "home = /srv/app\nmax-fd = %(home)", "x = http\nplugins = %(x),%(x)", "set = set=x=1", "=\nset=%(_)=", "%=n", "set = a%= b",
	} {
		f.Add("[uwsgi]\n"+lines+"\n", byte(iniFormat))
	}
	f.Add(`{"a]": {"x": 1}, "uwsgi": {}}`, byte(jsonFormat))
	for _, text := range []string{`{"uwsgi":{"data":"\u0025n"}}`, `{"uwsgi":{"data":"a%'b"}}`, `{"uwsgi":{"data":"%x b"}}`, `{"uwsgi":{"include":"%p:x"},"x":{}}`} {
		f.Add(text, byte(jsonFormat))
	}
	for _, text := range []string{"uwsgi:\n", "uwsgi:\n  data: a% # x\n", "uwsgi:\n  processes: %k\n  data: %d\n  node: %n%%\n"} {
		f.Add(text, byte(yamlFormat))
	}
	f.Add("<uwsgi><data>%x</data></uwsgi>", byte(xmlFormat))
	f.Fuzz(func(t *testing.T, text string, kind byte) {
		name := map[format]string{yamlFormat: "node.yaml", jsonFormat: "node.json", xmlFormat: "node.xml"}[format(kind)]
		file := filepath.Join(t.TempDir(), cmp.Or(name, "node.ini"))
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		env := func(name string) (string, bool) { return "x", name == "X" }
		if _, err := Load(file, nil, env); err != nil {
			_, _ = Convert(file, env)
			return
		}
		c, err := Convert(file, env)
		if err != nil {
			t.Fatal(err)
		}
		lost := slices.ContainsFunc(c.Remarks, func(r Remark) bool { return r.What == "lost" })
		made := strings.Contains(text, "declare-option") || strings.Contains(text, "%(_)") // a name that is made may be strange: a mistake in [cohort]
		if !lost && (!c.Same || len(c.Mistakes) > 0 && !made) {
			t.Fatalf("%s\nbecomes\n%s\nwhich is not the same: %q", text, c.Text, c.Mistakes)
		}
	})
}

// checkDocument looks that all places are lines of the text.
func checkDocument(t *testing.T, doc document, text string) []entry {
	lines := strings.Count(text, "\n") + 1
	for _, e := range doc.entries {
		if e.line < 1 || e.line > lines {
			t.Fatalf("entry %q stands on line %d of %d", e.key, e.line, lines)
		}
		if !slices.Contains(doc.sections, e.section) && e.section != "" {
			t.Fatalf("entry %q stands in section %q, and there are only %q", e.key, e.section, doc.sections)
		}
	}
	for _, w := range doc.wrong {
		if w.line < 0 || w.line > lines || w.err == nil {
			t.Fatalf("%v stands on line %d of %d", w.err, w.line, lines)
		}
	}
	return doc.entries
}

// formatSeeds are the files of one name in the scripts of the language.
func formatSeeds(f *testing.F, name string) (texts []string) {
	scripts, err := filepath.Glob("testdata/language/*.txtar")
	if err != nil || len(scripts) == 0 {
		f.Fatalf("no scripts: %v", err)
	}
	for _, script := range scripts {
		archive, err := txtar.ParseFile(script)
		if err != nil {
			f.Fatal(err)
		}
		for _, file := range archive.Files {
			if file.Name == name {
				texts = append(texts, string(file.Data))
			}
		}
	}
	return texts
}

// FuzzLoad sends any text and any words through everything.
func FuzzLoad(f *testing.F) {
	for _, text := range seeds(f) {
		f.Add(text, "--node n1 --cluster=127.0.0.1:7400")
	}
	f.Add("", "--set a=%(a) --strict --legion l --x -- --legion-timing l")
	f.Fuzz(func(t *testing.T, text, args string) {
		r := newReader(func(name string) (string, bool) { return "%(" + name + ")", len(name) == 1 })
		words := r.arguments(strings.Fields(args))
		r.give("node.ini", "", byName, text)
		r.commandLine(words)
		r.run()
		c := checkPlaces(t, r, strings.Count(text, "\n")+1)
		for _, k := range c.Caches {
			if k.Name == "" || k.Items < 1 || k.BlockSize < 1 || k.KeySize < 1 {
				t.Fatalf("cache %+v", k)
			}
		}
		for _, l := range c.Legions {
			if l.Name == "" || l.Secret == "" || l.Valor < 0 || l.Announce <= 0 || l.HookTimeout <= 0 {
				t.Fatalf("legion %+v", l)
			}
		}
		for _, d := range c.Daemons {
			if d.Name == "" || d.Command == "" || d.StopGrace <= 0 || d.Freq < 0 {
				t.Fatalf("daemon %+v", d)
			}
		}
		if c.Node == "" || c.Data == "" || c.Cluster.Name == "" || c.Raft.ControlTimeout <= 0 && len(r.mistakes) == 0 {
			t.Fatalf("config %+v", c)
		}
		c.Summary()
	})
}

// checkPlaces looks that every mistake and notice stands in the file or on the command line.
func checkPlaces(t *testing.T, r *reader, lines int) *Config {
	c, err := r.result()
	for _, err := range flatten(err) {
		var e *Error
		switch {
		case !errors.As(err, &e):
			t.Fatalf("%v has no place", err)
		case e.File == commandLine && e.Line >= 0:
		case e.File == "node.ini" && e.Line >= 0 && e.Line <= lines:
		case isFileName(e.File) && e.Line == 0: // a word of the command line names it, and it is not there
		default:
			t.Fatalf("%v stands at %q:%d of %d lines", err, e.File, e.Line, lines)
		}
	}
	for _, n := range c.Notices {
		if !strings.HasPrefix(n, "node.ini:") && !strings.HasPrefix(n, commandLine+": ") {
			t.Fatalf("notice without a place: %s", n)
		}
	}
	return c
}
