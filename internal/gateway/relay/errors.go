package relay

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/cohortd/cohort/internal/gateway/spool"
	"github.com/cohortd/cohort/router"
)

// errHead says that a backend's answer begins with more than anybody reads.
var ErrHeaderTooLarge = errors.New("the head of the answer is too long")

// mostHead is how long the head of a backend's answer may be.
const MaxHeaderBytes = 256 << 10

// over names the option whose time is over, if that is what has happened.
func AnnotateTimeout(err error, option string, limit time.Duration) error {
	if !spool.IsTimeout(err) {
		return err
	}
	return fmt.Errorf("the %s of %s are over: %w", limit, option, err)
}

// backendError is why a backend gave no answer, with the status that says so: 504 if it took too long, else
// 502. A client that sent too much is its own fault.
func UpstreamError(ctx context.Context, addr string, err error) error {
	err = fmt.Errorf("backend %s: %w", addr, err)
	var long *http.MaxBytesError
	client, known := errors.AsType[*router.Error](err)
	switch {
	case errors.As(err, &long):
		return err
	case known && client.Status < http.StatusInternalServerError:
		return &router.Error{Status: client.Status, Err: err}
	case errors.Is(ctx.Err(), context.DeadlineExceeded), spool.IsTimeout(err):
		return &router.Error{Status: http.StatusGatewayTimeout, Err: err}
	}
	return &router.Error{Status: http.StatusBadGateway, Err: err}
}
