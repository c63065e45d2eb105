package relay

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"syscall"
	"time"

	"github.com/cohortd/cohort/internal/gateway/spool"
	"github.com/cohortd/cohort/router"
)

// ErrHeaderTooLarge is returned when the response headers of an upstream or script exceed MaxHeaderBytes.
var ErrHeaderTooLarge = errors.New("response headers are too large")

// MaxHeaderBytes is the max size of the response headers of an upstream or script.
const MaxHeaderBytes = 256 << 10

// AnnotateTimeout adds the name and value of the responsible option to a timeout error. It returns other errors
// unchanged.
func AnnotateTimeout(err error, option string, limit time.Duration) error {
	if !spool.IsTimeout(err) || errors.Is(err, syscall.ETIMEDOUT) { // the latter is a timeout of the kernel
		return err
	}
	return fmt.Errorf("%s exceeded (%s): %w", option, limit, err)
}

// UpstreamError wraps the failure of an upstream or script in an error that carries the HTTP status for the client: 504
// for a timeout, otherwise 502. Errors that the client caused, such as an oversized body, keep their 4xx status.
func UpstreamError(ctx context.Context, addr string, err error) error {
	err = fmt.Errorf("upstream %s: %w", addr, err)
	var tooLarge *http.MaxBytesError
	client, known := errors.AsType[*router.StatusError](err)
	switch {
	case errors.As(err, &tooLarge):
		return err
	case known && client.Status < http.StatusInternalServerError:
		return &router.StatusError{Status: client.Status, Err: err}
	case errors.Is(ctx.Err(), context.DeadlineExceeded), spool.IsTimeout(err):
		return &router.StatusError{Status: http.StatusGatewayTimeout, Err: err}
	}
	return &router.StatusError{Status: http.StatusBadGateway, Err: err}
}
