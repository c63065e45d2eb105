package testenv

import (
	"encoding/binary"
	"strings"
	"testing"

	"golang.org/x/sys/unix"
)

// WatchDir watches dir with inotify and returns a function that lists the events since its previous call. An event is
// "open FILE" when a file is opened (FILE is empty for dir itself), or "name FILE" when a file is renamed to FILE.
func WatchDir(t testing.TB, dir string) func() []string {
	t.Helper()
	fd, err := unix.InotifyInit1(unix.IN_NONBLOCK | unix.IN_CLOEXEC)
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(func() { unix.Close(fd) })
	if _, err := unix.InotifyAddWatch(fd, dir, unix.IN_OPEN|unix.IN_MOVED_TO); err != nil {
		t.Fatal(err)
	}

	return func() (events []string) {
		b := make([]byte, 4096)
		n, _ := unix.Read(fd, b)
		for b = b[:max(n, 0)]; len(b) > 0; {
			end := unix.SizeofInotifyEvent + binary.NativeEndian.Uint32(b[12:])
			what := "open "
			if binary.NativeEndian.Uint32(b[4:])&unix.IN_MOVED_TO != 0 {
				what = "name "
			}
			events = append(events, what+strings.TrimRight(string(b[unix.SizeofInotifyEvent:end]), "\x00"))
			b = b[end:]
		}
		return events
	}
}
