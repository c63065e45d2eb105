package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"unicode"

	"golang.org/x/sys/unix"
)

// Control sequences of xterm-compatible terminals. Automatic wrapping is off while the screen is in use, so that a line
// with double-width characters cannot shift the lines below it.
const (
	enterScreen = "\x1b[?1049h\x1b[?25l\x1b[?7l" // alternate screen, no cursor, no wrapping
	leaveScreen = "\x1b[?7h\x1b[?25h\x1b[?1049l"
	moveToRow   = "\x1b[%d;1H"
	eraseToEnd  = "\x1b[K" // from the cursor to the end of its line
)

// asTerminal returns w as a file if it is a terminal that supports control sequences, and nil otherwise.
func asTerminal(w io.Writer) *os.File {
	if w = unescaped(w); !isTerminal(w) || os.Getenv("TERM") == "dumb" {
		return nil
	}
	return w.(*os.File)
}

func isTerminal(w io.Writer) bool {
	f, ok := w.(*os.File)
	if !ok {
		return false
	}
	_, err := unix.IoctlGetTermios(int(f.Fd()), unix.TCGETS)
	return err == nil
}

// screen shows text that fills a terminal's window.
type screen struct {
	tty         *os.File
	restoreEcho func() error // nil unless the screen is open
}

// open switches to the alternate screen. It does nothing if the screen is open.
func (s *screen) open() error {
	if s.restoreEcho != nil {
		return nil
	}
	restore, err := disableEcho(s.tty)
	if err != nil {
		return fmt.Errorf("disable terminal echo: %w", err)
	}
	s.restoreEcho = restore
	_, err = io.WriteString(s.tty, enterScreen)
	return err
}

// close restores the terminal's content and settings. It does nothing unless the screen is open.
func (s *screen) close() error {
	if s.restoreEcho == nil {
		return nil
	}
	_, err := io.WriteString(s.tty, leaveScreen)
	err = errors.Join(err, s.restoreEcho())
	s.restoreEcho = nil
	return err
}

// size returns the window's columns and rows. A serial line may not report them.
func (s *screen) size() (width, height int) {
	w, err := unix.IoctlGetWinsize(int(s.tty.Fd()), unix.TIOCGWINSZ)
	if err != nil || w.Col == 0 || w.Row == 0 {
		return 80, 24
	}
	return int(w.Col), int(w.Row)
}

// draw replaces the window's content with text. It does nothing unless the screen is open. It overwrites the rows in a
// single write, because clearing them first would flicker.
func (s *screen) draw(text string) error {
	if s.restoreEcho == nil {
		return nil
	}

	width, height := s.size()
	var frame strings.Builder
	for i, row := range fitText(text, width, height) {
		fmt.Fprintf(&frame, moveToRow+"%s", i+1, row)
		if len([]rune(row)) < width { // otherwise the cursor is on the last character
			frame.WriteString(eraseToEnd)
		}
	}

	_, err := io.WriteString(s.tty, frame.String())
	return err
}

// fitText returns exactly height rows of at most width characters, and marks where it cut text. It replaces control
// characters, which can come from a daemon, because the screen bypasses escapingWriter.
func fitText(text string, width, height int) []string {
	lines := strings.Split(strings.TrimRight(text, "\n"), "\n")
	if len(lines) > height && height > 1 {
		lines[height-1] = fmt.Sprintf("(%d more lines; enlarge the window to see them)", len(lines)-height+1)
	}

	rows := make([]string, height)
	for i, line := range lines[:min(len(lines), height)] {
		row := []rune(line)
		if len(row) > width {
			row = append(row[:width-1], '>')
		}
		for j, r := range row {
			if !unicode.IsPrint(r) {
				row[j] = '?'
			}
		}
		rows[i] = string(row)
	}
	return rows
}
