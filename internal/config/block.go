package config

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
)

// controlBlock is an if or a for whose lines are being read. As in uWSGI, each line goes through it on its own: of
// two lines in a loop the first is repeated, then the second.
type controlBlock struct {
	opener entry
	active bool     // of an if
	loop   []string // of a for: what %(_) is in each round; nil: it is an if
	item   *string  // of an if: what %(_) is, if anything
	nested int      // blocks within it, which are mistakes
}

// expand are what a line of the block becomes.
func (b *controlBlock) expand(e entry) []entry {
	switch {
	case b.loop != nil:
		derived := make([]entry, 0, len(b.loop))
		for _, item := range b.loop {
			derived = append(derived, withItem(e, item))
		}
		return derived
	case !b.active:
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

func isBlockEnd(key string) bool {
	return slices.Contains([]string{"end", "endif", "end-if", "endfor", "end-for"}, key)
}

// opensBlock tells whether an option begins a block.
func (pp *preprocessor) opensBlock(key string) bool {
	o, isOption := pp.options[key]
	return isOption && o.opensBlock
}

// strayEnd is an end without a beginning, which uWSGI passes over.
func (pp *preprocessor) strayEnd(_ *sourceFile, e entry) {
	pp.notice(e.position, "%s closes nothing: no if or for is open", e.key)
}

func (pp *preprocessor) strayElse(_ *sourceFile, e entry) {
	pp.fail(e.position, fmt.Errorf("%s stands outside of an if", e.key))
}

// enterElse turns an if around at its else.
func (pp *preprocessor) enterElse(b *controlBlock, e entry) {
	if b.loop != nil {
		pp.fail(e.position, fmt.Errorf("else stands in %s of %s: only an if has one", b.opener.key, b.opener.position))
		return
	}
	b.active, b.item = !b.active, nil
}

// open begins a loop.
func (pp *preprocessor) loopDirective(items func(value string) ([]string, error)) func(*sourceFile, entry) {
	return func(s *sourceFile, e entry) {
		list, err := items(e.value)
		if err != nil {
			pp.fail(e.position, fmt.Errorf("%s: %w", e.key, err))
		}
		if len(list) == 0 && err == nil && e.key == "for-glob" {
			pp.notice(e.position, "for-glob: no file is called %s: the lines behind it do nothing", truncate(e.value))
		}
		s.block = &controlBlock{opener: e, loop: slices.Concat([]string{}, list)}
	}
}

func splitWords(value string) ([]string, error) {
	return strings.FieldsFunc(value, func(c rune) bool { return c == ' ' }), nil
}

// globItems gives the files of a pattern, a slash behind directories.
func globItems(pattern string) ([]string, error) {
	files, err := filepath.Glob(strings.ReplaceAll(pattern, "[!", "[^"))
	if err != nil {
		return nil, fmt.Errorf("%s is no pattern: a [ is not closed", truncate(pattern))
	}
	for i, f := range files {
		if isDir(f) {
			files[i] = f + "/"
		}
	}
	return files, nil
}

func countItems(value string) ([]string, error) {
	n, err := parseIntInRange(value, 0, maxEntries)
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
		return nil, fmt.Errorf("%s %w", truncate(file), errURL)
	}
	text, err := readLimited(file, maxFileSize)
	if err != nil {
		return nil, fmt.Errorf("%s %w", truncate(file), err)
	}
	var list []string
	for line := range strings.Lines(text) {
		list = append(list, strings.TrimRight(line, "\r\n"))
	}
	return list, nil
}

// isBlockStart tells whether a word of the language begins a block.
func isBlockStart(name string) bool {
	return name == "for" || strings.HasPrefix(name, "for-") || strings.HasPrefix(name, "if-")
}
