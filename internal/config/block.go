package config

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
)

// block is an if or a for whose lines are being read. As in uWSGI, each line goes through it on its own: of
// two lines in a loop the first is repeated, then the second.
type block struct {
	opener entry
	holds  bool     // of an if
	loop   []string // of a for: what %(_) is in each round; nil: it is an if
	item   *string  // of an if: what %(_) is, if anything
	nested int      // blocks within it, which are mistakes
}

// lines are what a line of the block becomes.
func (b *block) lines(e entry) []entry {
	switch {
	case b.loop != nil:
		made := make([]entry, 0, len(b.loop))
		for _, item := range b.loop {
			made = append(made, withItem(e, item))
		}
		return made
	case !b.holds:
		return nil
	case b.item != nil:
		e = withItem(e, *b.item)
	}
	return []entry{e}
}

func withItem(e entry, item string) entry {
	e.value = strings.ReplaceAll(e.value, "%(_)", item)
	return e
}

func isEnd(key string) bool {
	return slices.Contains([]string{"end", "endif", "end-if", "endfor", "end-for"}, key)
}

// opens tells whether an option begins a block.
func (r *preprocessor) opens(key string) bool {
	o, ours := r.options[key]
	return ours && o.block
}

// strayEnd is an end without a beginning, which uWSGI passes over.
func (r *preprocessor) strayEnd(_ *source, e entry) {
	r.notice(e.place, "%s closes nothing: no if or for is open", e.key)
}

func (r *preprocessor) strayElse(_ *source, e entry) {
	r.fail(e.place, fmt.Errorf("%s stands outside of an if", e.key))
}

// otherwise turns an if around at its else.
func (r *preprocessor) otherwise(b *block, e entry) {
	if b.loop != nil {
		r.fail(e.place, fmt.Errorf("else stands in %s of %s: only an if has one", b.opener.key, b.opener.place))
		return
	}
	b.holds, b.item = !b.holds, nil
}

// open begins a loop.
func (r *preprocessor) loop(items func(value string) ([]string, error)) func(*source, entry) {
	return func(s *source, e entry) {
		list, err := items(e.value)
		if err != nil {
			r.fail(e.place, fmt.Errorf("%s: %w", e.key, err))
		}
		if len(list) == 0 && err == nil && e.key == "for-glob" {
			r.notice(e.place, "for-glob: no file is called %s: the lines behind it do nothing", shown(e.value))
		}
		s.block = &block{opener: e, loop: slices.Concat([]string{}, list)}
	}
}

func words(value string) ([]string, error) {
	return strings.FieldsFunc(value, func(c rune) bool { return c == ' ' }), nil
}

// globbed gives the files of a pattern, a slash behind directories.
func globbed(pattern string) ([]string, error) {
	files, err := filepath.Glob(strings.ReplaceAll(pattern, "[!", "[^"))
	if err != nil {
		return nil, fmt.Errorf("%s is no pattern: a [ is not closed", shown(pattern))
	}
	for i, f := range files {
		if isDir(f) {
			files[i] = f + "/"
		}
	}
	return files, nil
}

func times(value string) ([]string, error) {
	n, err := parseCount(value, 0, mostEntries)
	if err != nil {
		return nil, err
	}
	list := make([]string, n)
	for i := range list {
		list[i] = fmt.Sprint(i + 1)
	}
	return list, nil
}

// fileLines gives the lines of a file.
func fileLines(file string) ([]string, error) {
	if strings.Contains(file, "://") {
		return nil, fmt.Errorf("%s %w", shown(file), errURL)
	}
	text, err := readText(file, mostFile)
	if err != nil {
		return nil, fmt.Errorf("%s %w", shown(file), err)
	}
	var list []string
	for line := range strings.Lines(text) {
		list = append(list, strings.TrimRight(line, "\r\n"))
	}
	return list, nil
}

// isOpener tells whether a word of the language begins a block.
func isOpener(name string) bool {
	return name == "for" || strings.HasPrefix(name, "for-") || strings.HasPrefix(name, "if-")
}
