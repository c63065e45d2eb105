package limiter

import (
	"errors"
	"testing"
)

func TestForwardAuthRejectsDotSegments(t *testing.T) {
	runFixture(t, "name=a,rate=9/m,key=${PATH_INFO}", func(t *testing.T, f *fixture) {
		for target, invalid := range map[string]bool{"/a/x": false, "/a/../x": true, "/a%2f%2e%2e%2fx": true, "/a/..;/x": true} {
			if _, err := f.Policy().CheckForwarded(t.Context(), "a", request(target, alice)); errors.Is(err, ErrInvalid) != invalid {
				t.Errorf("%s: error %v, want ErrInvalid: %v", target, err, invalid)
			}
		}
	})
}
