package router

import (
	"context"
	"errors"
	"net/http"
)

// An Outcome follows a request for an action that accounts for it afterwards, such as a limit with refunds. It separates
// what the application responded from what the client caused by disconnecting.
type Outcome struct {
	request *Request
	upload  upload // nil if the request has no body
	grpc    grpcStatus

	await  bool               // see Request.AwaitResponse
	client context.Context    // canceled when the client disconnects
	cancel context.CancelFunc // cancels the request while it ignores a disconnect; otherwise nil

	awaitedStatus int  // status that was set while the request ignored a disconnect, or 0
	disconnected  bool // the current status was set after a disconnect had canceled the request
}

// upload is implemented by the request bodies of the gateway.
type upload interface {
	Err() error
	CheckStalled() bool
}

// Outcome returns the request's Outcome. The first call must precede the response.
func (r *Request) Outcome() *Outcome {
	if r.outcome == nil {
		r.outcome = &Outcome{request: r, client: r.HTTP.Context()}
		r.outcome.upload, _ = r.HTTP.Body.(upload)
		if r.timeout.ctx != nil {
			r.outcome.client = r.timeout.ctx.Context
		}
	}
	return r.outcome
}

// Status returns the status of the finished request. It returns 0 if the client may have caused that status, by
// disconnecting or by not completing its upload. It also returns 0 for a gRPC call that is not known to have succeeded,
// because gRPC sends errors with status 200.
func (o *Outcome) Status() int {
	r := o.request
	status := r.Status()
	if o.disconnected || r.status == 0 && r.canceled() {
		status = o.awaitedStatus
	}
	switch {
	case o.upload != nil && (o.upload.Err() != nil || status >= http.StatusInternalServerError && o.upload.CheckStalled()):
		return 0
	case status/100 == 2 && o.grpc.failed(r.w.Header()):
		return 0
	}
	return status
}

func (r *Request) canceled() bool { return errors.Is(r.Context().Err(), context.Canceled) }

// statusSet records that the request has a new status. From then on, a disconnect cancels the request again.
func (o *Outcome) statusSet(status int) {
	if o.upload != nil && status >= http.StatusInternalServerError {
		o.upload.CheckStalled() // the application may have timed out while it waited for the body
	}
	o.disconnected = o.request.canceled()
	if o.cancel == nil {
		return
	}
	if !o.disconnected {
		o.awaitedStatus = status
	}
	context.AfterFunc(o.client, o.cancel) // net/http cancels the context when the request ends
	o.cancel = nil
}

// AwaitResponse makes the request last until the application responds or times out, even if the client disconnects. It
// is for an action that limits the requests in an application, which keeps working when its connection is closed.
func (r *Request) AwaitResponse() { r.Outcome().await = true }

// AwaitsResponse reports whether the request currently ignores a disconnect; see [Request.BeginUpstream].
func (r *Request) AwaitsResponse() bool { return r.outcome != nil && r.outcome.cancel != nil }

// BeginUpstream must be called before the request is passed to another process. If AwaitResponse was called, it gives the
// request a context that a disconnect does not cancel until a status is set. Timeouts and shutdown still cancel it.
func (r *Request) BeginUpstream() {
	o := r.outcome
	if o == nil || !o.await || o.cancel != nil || r.discardOutput {
		return
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(o.client))
	o.cancel = cancel
	if server, ok := ctx.Value(serverContextKey{}).(context.Context); ok {
		stop := context.AfterFunc(server, cancel)
		r.Defer(func() { stop() })
	}
	if r.timeout.ctx != nil {
		r.Defer(r.timeout.ctx.cancel)
		r.timeout.ctx = newDeadlineContext(ctx, r.timeout.at)
		ctx = r.timeout.ctx
	}
	r.HTTP = r.HTTP.WithContext(ctx)
}

type serverContextKey struct{}

// ServerContext returns a context for [http.Server.BaseContext]. Canceling ctx also cancels the requests that ignore a
// disconnect.
func ServerContext(ctx context.Context) context.Context {
	return context.WithValue(ctx, serverContextKey{}, ctx)
}
