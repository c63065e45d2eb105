//go:build integration

package router

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestXattr(t *testing.T) {
	file := filepath.Join(t.TempDir(), "f")
	os.WriteFile(file, nil, 0o600)
	long := strings.Repeat("v", 1000)
	for name, value := range map[string]string{"user.name": "value\x00!", "user.long": long} {
		if err := unix.Setxattr(file, name, []byte(value), 0); err != nil {
			testenv.SkipOrFail(t, fmt.Sprintf("the file system of %s does not support extended attributes: %v", file, err))
		}
	}

	r := newTestRequest("/")
	r.AddVar("F", file)
	r.AddVar("KEY", "user.long")
	s := &RuleScope{registry: new(Builtins())}

	for text, want := range map[string]string{
		"${xattr[F:user.name]}":   "value\x00!",
		"${xattr2[F:KEY]}":        long,
		"${xattr[F:user.none]}":   "",
		"${xattr[G:user.name]}":   "",
		"${xattr2[F:NOKEY]}":      "",
		"${xattr[F:nonsense]}":    "",
		"${xattr[F:user.a\x00b]}": "",
	} {
		if got := s.ParseTemplate(text).Expand(r); got != want {
			t.Errorf("%s = %q, want %q", text, got, want)
		}
	}

	r.HTTP.Header.Set("X-File", file)
	if got := s.ParseTemplate("${xattr[HTTP_X_FILE:user.name]}").Expand(r); got != "" {
		t.Errorf("a client has read the attribute %q through an absolute name", got)
	}

	r.dir = filepath.Dir(file)
	r.AddVar("F", "f")
	if got := s.ParseTemplate("${xattr[F:user.name]}").Expand(r); got != "value\x00!" {
		t.Errorf("below chdir: the attribute is %q", got)
	}
}
