package main

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

func TestFIFOThatEveryoneMayWriteIsRefused(t *testing.T) {
	for mode, wantRefusal := range map[fs.FileMode]bool{0o600: false, 0o660: false, 0o664: false, 0o666: true, 0o622: true, 0o602: true} {
		dir := t.TempDir()
		private, path := filepath.Join(dir, "private"), filepath.Join(dir, "pipe")
		if err := unix.Mkfifo(path, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Chmod(path, mode); err != nil {
			t.Fatal(err)
		}

		first, atStart := openFIFO([]string{path}, false, nil)
		if atStart == nil {
			first.file.Close()
		} else {
			first.remove() // as runNode does
		}
		if _, err := os.Stat(path); err != nil {
			t.Errorf("mode %#o: the pipe is gone, so the advice does not apply: %v", mode, err)
		}

		second, err := openFIFO([]string{private, path}, false, nil)
		if err != nil {
			t.Fatal(err)
		}
		atSwitch := second.open(1)
		second.file.Close()

		for when, err := range map[string]error{"start": atStart, "switch": atSwitch} {
			if refused := err != nil; refused != wantRefusal || (refused && !strings.Contains(err.Error(), "chmod o-w")) {
				t.Errorf("mode %#o at a %s: error %v, want a refusal: %t", mode, when, err, wantRefusal)
			}
		}
	}
}

func TestShutdownKeepsFIFOThatGroupMayWrite(t *testing.T) {
	for mode, wantKept := range map[fs.FileMode]bool{0o600: false, 0o660: true, 0o620: true} {
		path := filepath.Join(t.TempDir(), "pipe")
		if err := unix.Mkfifo(path, 0o600); err != nil {
			t.Fatal(err)
		}
		if err := os.Chmod(path, mode); err != nil {
			t.Fatal(err)
		}

		f, err := openFIFO([]string{path}, false, nil)
		if err != nil {
			t.Fatal(err)
		}
		f.file.Close()
		f.remove()

		if _, err := os.Stat(path); (err == nil) != wantKept {
			t.Errorf("mode %#o: Stat returns %v, want the pipe to be kept: %t", mode, err, wantKept)
		}
	}
}
