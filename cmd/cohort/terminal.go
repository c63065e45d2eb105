package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// promptPassword prompts for a line on a terminal with echo disabled. It restores echo after the line is read or ctx is
// done.
func promptPassword(ctx context.Context, terminal, prompt string) (line []byte, err error) {
	tty, err := os.OpenFile(terminal, os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		return nil, usageError{errors.New("no terminal to prompt for the password: use --password-stdin to read it from standard input")}
	}
	defer tty.Close()

	restoreEcho, err := disableEcho(tty)
	if err != nil {
		return nil, fmt.Errorf("disable terminal echo: %w", err)
	}
	defer func() { err = errors.Join(err, restoreEcho()) }()

	stop := context.AfterFunc(ctx, func() { tty.SetReadDeadline(time.Unix(1, 0)) }) // without deadline support, the read ends at Enter
	defer stop()
	fmt.Fprint(tty, prompt)
	text, err := bufio.NewReader(tty).ReadString('\n')

	fmt.Fprintln(tty) // the user's newline was not echoed
	if ctx.Err() != nil || err != nil {
		return nil, errors.New("no password was entered")
	}
	return []byte(strings.TrimRight(text, "\r\n")), nil
}

// disableEcho turns off a terminal's echo and returns a function that restores it.
func disableEcho(tty *os.File) (restore func() error, err error) {
	raw, err := tty.SyscallConn() // Fd would switch to blocking mode and disable deadlines
	if err != nil {
		return nil, err
	}

	var was unix.Termios
	change := func(do func(fd int) error) error {
		var failed error
		return errors.Join(raw.Control(func(fd uintptr) { failed = do(int(fd)) }), failed)
	}

	err = change(func(fd int) error {
		now, err := unix.IoctlGetTermios(fd, unix.TCGETS)
		if err != nil {
			return err
		}
		was = *now
		now.Lflag &^= unix.ECHO
		return unix.IoctlSetTermios(fd, unix.TCSETS, now)
	})
	return func() error { return change(func(fd int) error { return unix.IoctlSetTermios(fd, unix.TCSETS, &was) }) }, err
}
