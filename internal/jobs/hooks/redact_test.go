package hooks

import (
	"context"
	"errors"
	"strings"
	"testing"
)

func TestFailedHookHidesSecretsOfURL(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	cancel()

	err := Runner{}.Run(ctx, []Step{{Option: "hook-asap", Handler: "http", Args: "//joe:hush@127.0.0.1:1/?hush"}})
	if !errors.Is(err, context.Canceled) || strings.Contains(err.Error(), "hush") {
		t.Errorf("error %v, want a cancellation without the password and query", err)
	}
}
