package config

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cohortd/cohort/internal/config/syntax"
)

// magicExpander gives the values of %x: facts of the file that is being read, of the first one, and of the machine.
type magicExpander struct {
	file, mainFile *sourceFile
	start          time.Time
	keepVariables  bool // a letter with a value stays, behind a mark: another format is read, and written as an ini
}

// magicMarker stands for the percent sign of a letter that stays. All formats have it in a text as it is.
const magicMarker = "\ue000"

func (pp *preprocessor) magicFor(file *sourceFile) magicExpander {
	return magicExpander{file: file, mainFile: cmp.Or(pp.mainSource, file), start: pp.start}
}

// lineWarning is a remark on a line.
type lineWarning struct {
	line int
	text string
}

// expandText replaces each %x of a text. uWSGI does so in comments too, and knows no lines; here every line stays
// what it is, so that all keep their places.
func (m magicExpander) expandText(text string) (out string, warnings []lineWarning) {
	lines := strings.Split(text, "\n")
	for i, line := range lines {
		if first := strings.TrimLeft(line, " \t\r"); first == "" || first[0] == '#' || first[0] == ';' {
			continue
		}
		var gone []string
		lines[i], gone = m.expandLine(line)
		for _, g := range gone {
			warnings = append(warnings, lineWarning{i + 1, g})
		}
	}
	return strings.Join(lines, "\n"), warnings
}

// expandLine replaces each %x of a line. %% is a percent sign and "%(" is left for the placeholders. Any other
// pair vanishes, as in uWSGI; vanished says so for each, since it is rarely what was meant.
func (m magicExpander) expandLine(line string) (out string, warnings []string) {
	var b strings.Builder
	for {
		before, after, found := strings.Cut(line, "%")
		b.WriteString(before)
		if !found {
			return b.String(), warnings
		}
		if m.isTrailingPercent(after) {
			b.WriteString("%")
			warnings = append(warnings, "% at the end of a line is kept here; write %% for a percent sign")
			line = after
			continue
		}
		value, known := m.value(after[0])
		if !known {
			warnings = append(warnings, fmt.Sprintf("%q is no magic variable and vanishes; write %%%% for a percent sign", "%"+after[:1]))
		}
		if m.keepVariables && known && after[0] != '%' && after[0] != '(' {
			value = magicMarker + after[:1]
		}
		b.WriteString(strings.ReplaceAll(value, "\n", " ")) // a directory may have any name, but only a line of text is one line
		line = after[1:]
	}
}

// isTrailingPercent tells of a percent sign that uWSGI would take the end of the line with it, or the quote that ends a text.
func (m magicExpander) isTrailingPercent(after string) bool {
	return after == "" || after == "\r" || m.file.format != syntax.INI && (after[0] == '"' || after[0] == '\'')
}

// value gives the value of one magic letter. The letters in upper case tell of the first file that was opened.
func (m magicExpander) value(letter byte) (value string, known bool) {
	switch letter {
	case 'O', 'P', 'S', 'D', 'E', 'N', 'C', 'X', 'I', 'J':
		return fileVariable(m.mainFile, letter+'a'-'A')
	case 'o', 'p', 's', 'd', 'e', 'n', 'c', 'x', 'i', 'j':
		return fileVariable(m.file, letter)
	case '%':
		return "%", true
	case '(':
		return "%(", true
	case '[':
		return "\x1b", true
	}
	if letter >= '0' && letter <= '9' {
		parts := strings.Split(strings.Trim(m.file.path, "/"), "/")
		if n := int(letter - '0'); n < len(parts) {
			return parts[n], true
		}
		return "", true
	}
	return m.systemVariable(letter)
}

// fileVariable gives the letters that tell of one file.
func fileVariable(s *sourceFile, letter byte) (value string, known bool) {
	base := filepath.Base(s.path)
	switch letter {
	case 'o':
		value = s.file
	case 'p':
		value = s.path
	case 's':
		value = base
	case 'd':
		value = strings.TrimSuffix(filepath.Dir(s.path), "/") + "/"
	case 'e':
		value = strings.TrimPrefix(filepath.Ext(base), ".")
	case 'n':
		value = strings.TrimSuffix(base, filepath.Ext(base))
	case 'c':
		value = filepath.Base(filepath.Dir(s.path))
	case 'x':
		value = s.section
	case 'i':
		value = inode(s.path)
	case 'j':
		value = pathHash(s.path)
	}
	return value, true
}

func inode(path string) string {
	var stat syscall.Stat_t
	if syscall.Stat(path, &stat) != nil {
		return ""
	}
	return strconv.FormatUint(stat.Ino, 10)
}

// pathHash is uWSGI's djb33x (core/hash.c), as its bytes lay in memory.
func pathHash(path string) string {
	hash := uint32(5381)
	for _, c := range []byte(path) {
		hash = hash*33 ^ uint32(c)
	}
	return fmt.Sprintf("%X", binary.LittleEndian.AppendUint32(nil, hash))
}

// systemVariable gives the letters that tell of the machine and of this process.
func (m magicExpander) systemVariable(letter byte) (value string, known bool) {
	switch letter {
	case 'v':
		value, _ = os.Getwd()
	case 'h':
		value, _ = os.Hostname()
	case 'b':
		value, _ = os.Executable()
	case 'V':
		if info, found := debug.ReadBuildInfo(); found {
			value = info.Main.Version
		}
	case 'k':
		value = strconv.Itoa(runtime.NumCPU())
	case 't':
		value = strconv.FormatInt(m.start.Unix(), 10)
	case 'T':
		value = strconv.FormatInt(m.start.UnixMicro(), 10)
	case 'u':
		value = strconv.Itoa(os.Getuid())
	case 'g':
		value = strconv.Itoa(os.Getgid())
	case 'U':
		if u, err := user.Current(); err == nil {
			value = u.Username
		}
	case 'G':
		if g, err := user.LookupGroupId(strconv.Itoa(os.Getgid())); err == nil {
			value = g.Name
		}
	default:
		return "", false
	}
	return value, true
}
