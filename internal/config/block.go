package config

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
)

// controlBlock is an open if or for block. As in uWSGI, it applies to each line separately: a loop over two lines emits
// all repetitions of the first line, then all repetitions of the second.
type controlBlock struct {
	opener entry
	active bool     // if: the condition is true
	loop   []string // for: the value of %(_) in each iteration; nil for an if
	item   *string  // if: the value of %(_), or nil
	nested int      // depth of nested blocks, which are errors

	origins []origin // if: where item came from
}

// expand returns the entries that one line inside the block produces.
func (b *controlBlock) expand(e entry) []entry {
	switch {
	case b.loop != nil:
		derived := make([]entry, 0, len(b.loop))
		for _, item := range b.loop {
			origins := b.opener.origins
			if b.opener.key == "for-readline" {
				origins = []origin{{file: b.opener.value, text: item}}
			}
			derived = append(derived, withItem(e, item, origins))
		}
		return derived
	case !b.active:
		return nil
	case b.item != nil:
		e = withItem(e, *b.item, b.origins)
	}
	return []entry{e}
}

func withItem(e entry, item string, origins []origin) entry {
	if strings.Contains(e.value, "%(_)") {
		e.origins = withOrigins(e.origins, origins...)
	}
	e.value = strings.ReplaceAll(e.value, "%(_)", item)
	return e
}

func isBlockEnd(key string) bool {
	return slices.Contains([]string{"end", "endif", "end-if", "endfor", "end-for"}, key)
}

// opensBlock reports whether key is an if or for directive.
func (pp *preprocessor) opensBlock(key string) bool {
	o, isOption := pp.options[key]
	return isOption && o.opensBlock
}

// strayEnd reports an end directive outside a block. uWSGI ignores it, so it is only a notice.
func (pp *preprocessor) strayEnd(_ *sourceFile, e entry) {
	pp.notice(e.position, "%s has no matching if or for", e.key)
}

func (pp *preprocessor) strayElse(_ *sourceFile, e entry) {
	pp.fail(e.position, fmt.Errorf("%s has no matching if", e.key))
}

// enterElse handles an else directive by inverting the condition of the open if block.
func (pp *preprocessor) enterElse(b *controlBlock, e entry) {
	if b.loop != nil {
		pp.fail(e.position, fmt.Errorf("else is not allowed inside %s (opened at %s), only inside an if", b.opener.key, b.opener.position))
		return
	}
	b.active = !b.active
	b.item = nil
}

// loopDirective returns the handler of a for directive that iterates over the result of items.
func (pp *preprocessor) loopDirective(items func(value string) ([]string, error)) func(*sourceFile, entry) {
	return func(s *sourceFile, e entry) {
		list, err := items(e.value)
		if err != nil {
			pp.fail(e.position, fmt.Errorf("%s: %w", e.key, err))
		}
		if len(list) == 0 && err == nil && e.key == "for-glob" {
			pp.notice(e.position, "for-glob: no file matches %s; the loop body is skipped", truncate(e.value))
		}
		s.block = &controlBlock{opener: e, loop: slices.Concat([]string{}, list)}
	}
}

func splitWords(value string) ([]string, error) {
	return strings.FieldsFunc(value, func(c rune) bool { return c == ' ' }), nil
}

// globItems returns the paths that match pattern. Directories get a trailing slash.
func globItems(pattern string) ([]string, error) {
	files, err := filepath.Glob(strings.ReplaceAll(pattern, "[!", "[^"))
	if err != nil {
		return nil, fmt.Errorf("invalid pattern %s: missing ]", truncate(pattern))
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

// fileLines returns the lines of a file without their line endings.
func (pp *preprocessor) fileLines(file string) ([]string, error) {
	if strings.Contains(file, "://") {
		return nil, fmt.Errorf("%s %w", truncate(file), errURL)
	}
	text, err := pp.readValueFile(file, maxFileSize)
	if err != nil {
		return nil, fmt.Errorf("%s %w", truncate(file), err)
	}
	var list []string
	for line := range strings.Lines(text) {
		list = append(list, strings.TrimRight(line, "\r\n"))
	}
	return list, nil
}

// isBlockStart reports whether the directive name starts an if or for block.
func isBlockStart(name string) bool {
	return name == "for" || strings.HasPrefix(name, "for-") || strings.HasPrefix(name, "if-")
}
