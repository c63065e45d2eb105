package stats

import (
	"maps"
	"slices"
	"strings"
	"testing"
)

func TestRedact(t *testing.T) {
	long := strings.Repeat("a", 5000)
	for name, tt := range map[string]struct{ name, value, want string }{
		"known to be harmless": {"REQUEST_METHOD", "GET", "GET"},
		"a cookie":             {"HTTP_COOKIE", "session=1", "***"},
		"a password":           {"HTTP_AUTHORIZATION", "Basic xyz", "***"},
		"a custom header":      {"HTTP_X_API", "key", "***"},
		"the query":            {"QUERY_STRING", "token=1", "***"},
		"query in the URI":     {"REQUEST_URI", "/a?token=1", "/a?***"},
		"no query":             {"REQUEST_URI", "/a", "/a"},
		"nothing":              {"HTTP_COOKIE", "", ""},
		"too long":             {"PATH_INFO", long, long[:maxValueBytes] + "..."},
	} {
		got := RedactVars(maps.All(map[string]string{tt.name: tt.value}))
		if want := []string{tt.name + "=" + tt.want}; !slices.Equal(got, want) {
			t.Errorf("%s: %q, want %q", name, got, want)
		}
	}

	many := func(yield func(string, string) bool) {
		for yield("HTTP_X", "1") {
		}
	}
	if got := RedactVars(many); len(got) != maxVars {
		t.Errorf("%d variables", len(got))
	}
}
