package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

// mutant is a source change that disables one safety rule, with the tests that must detect it.
type mutant struct {
	rule     string
	edits    []edit
	killedBy suite
}

// edit replaces the single occurrence of old in a file with new. White space is ignored when old is matched, so a mutant
// survives a change of formatting.
type edit struct{ file, old, new string }

// apply returns the contents of the mutated files by path. The old text of each edit must occur exactly once; otherwise
// a source change could silently disable the mutant.
func (m mutant) apply(root string) (map[string]string, error) {
	files := map[string]string{}
	for _, e := range m.edits {
		text, ok := files[e.file]
		if !ok {
			b, err := os.ReadFile(filepath.Join(root, e.file))
			if err != nil {
				return nil, err
			}
			text = string(b)
		}

		found := occurrences(text, e.old)
		if len(found) != 1 || e.old == e.new {
			return nil, fmt.Errorf("%s has %d occurrences of %q, want one; update the mutant", e.file, len(found), e.old)
		}
		files[e.file] = text[:found[0].start] + e.new + text[found[0].end:]
	}
	return files, nil
}

// span is a range of byte offsets.
type span struct{ start, end int }

// occurrences returns the places at which text equals pattern, apart from white space. They exclude the surrounding space.
func occurrences(text, pattern string) (found []span) {
	text, offsets := withoutSpace(text)
	pattern, _ = withoutSpace(pattern)
	for i := range len(text) {
		if pattern != "" && strings.HasPrefix(text[i:], pattern) {
			found = append(found, span{offsets[i], offsets[i+len(pattern)-1] + 1})
		}
	}
	return found
}

// withoutSpace removes the white space from s, and returns the offset in s of each remaining byte.
func withoutSpace(s string) (rest string, offsets []int) {
	var kept []byte
	for i, c := range []byte(s) {
		if c != ' ' && c != '\t' && c != '\n' {
			kept = append(kept, c)
			offsets = append(offsets, i)
		}
	}
	return string(kept), offsets
}

// overlay writes the mutated files below work and returns the path of the overlay file for go build.
func (m mutant) overlay(root, work string) (string, error) {
	files, err := m.apply(root)
	if err != nil {
		return "", err
	}

	dir, err := os.MkdirTemp(work, "")
	if err != nil {
		return "", err
	}

	var o struct{ Replace map[string]string }
	o.Replace = map[string]string{}
	for name, text := range files {
		to := filepath.Join(dir, strings.ReplaceAll(name, "/", "_"))
		if err := os.WriteFile(to, []byte(text), 0o600); err != nil {
			return "", err
		}
		o.Replace[filepath.Join(root, name)] = to
	}

	b, err := json.Marshal(o)
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, "overlay.json")
	return path, os.WriteFile(path, b, 0o600)
}

// changes reports whether m edits a file in the directory dir or below it. The empty string matches every mutant.
func (m mutant) changes(dir string) bool {
	dir = filepath.Clean(strings.TrimSuffix(dir, "/..."))
	return dir == "." || slices.ContainsFunc(m.edits, func(e edit) bool { return strings.HasPrefix(e.file, dir+"/") })
}
