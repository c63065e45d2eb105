package config

import (
	"path/filepath"
	"testing"

	"github.com/cohortd/cohort/internal/config/lang"
)

// loadText sets the input to text, as if it were the contents of node.ini, and args.
func (ld *loader) loadText(t *testing.T, text string, args ...string) {
	t.Helper()
	path, err := filepath.Abs("node.ini")
	if err != nil {
		t.Fatal(err)
	}

	in := lang.Input{Path: "node.ini", Args: args, LookupEnv: ld.env, FileContents: map[string][]byte{path: []byte(text)}}
	ld.setInput(lang.Evaluate(in, ld.vocabulary()))
}

func TestVocabularyDescribesOptions(t *testing.T) {
	v := newLoader(nil).vocabulary()
	for name, want := range map[string]lang.Option{
		"no-such-option": {Kind: lang.Unknown},
		"emperor":        {Kind: lang.Foreign},
		"http-socket":    {Kind: lang.Text},
		"log-debug":      {Kind: lang.Bool},
		"chmod-socket":   {Kind: lang.BoolOrText},
		"log-format":     {Kind: lang.Text, Template: true},
		"node":           {Kind: lang.Text, CommonPlaceholder: true},
	} {
		if got := v.Option(name); got != want {
			t.Errorf("Option(%q) = %+v, want %+v", name, got, want)
		}
	}

	if !v.HasPlugin("http") || v.HasPlugin("nosuch") {
		t.Errorf("HasPlugin is %t for http and %t for nosuch, want true and false", v.HasPlugin("http"), v.HasPlugin("nosuch"))
	}
}
