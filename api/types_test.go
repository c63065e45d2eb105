package api

import "testing"

func TestErrorKindExitCodes(t *testing.T) {
	for kind, want := range map[ErrorKind]int{Failed: 1, BadRequest: 2, NotFound: 1, Conflict: 1, Unreachable: 3, NoQuorum: 4, "moved": 1} {
		if got := kind.ExitCode(); got != want {
			t.Errorf("%s.ExitCode() = %d, want %d", kind, got, want)
		}
	}
}
