package limiter

import (
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/cohortd/cohort/router"
)

// refuse responds to a request that d has refused.
func (d *Decision) refuse(r *router.Request, retryAfter string) router.Verdict {
	r.AddLogVar(router.RefusedByLogVar, d.Limit)
	r.AddHeader("Vary", "Accept")
	r.SetRetryAfter(retryAfter)
	if isGRPC(r.HTTP) {
		d.prepareRefusal(r.Header(), r.HTTP, http.StatusTooManyRequests)
		r.WriteGRPCError(http.StatusTooManyRequests)
		return router.Break
	}
	r.StartResponse(http.StatusTooManyRequests, "")
	_, _ = r.WriteString(d.prepareRefusal(r.Header(), r.HTTP, http.StatusTooManyRequests)) // fails only if the client has disconnected
	return router.Break
}

// isGRPC reports whether req is a gRPC or gRPC-Web call.
func isGRPC(req *http.Request) bool {
	types := req.Header["Content-Type"]
	return len(types) > 0 && strings.HasPrefix(types[0], "application/grpc")
}

// prepareRefusal sets the headers of a refusal in the format that the client of req prefers, and returns the body.
func (d *Decision) prepareRefusal(h http.Header, req *http.Request, status int) (body string) {
	const prefix = "Too Many Requests: "
	text := prefix + "limit " + d.Limit + " exceeded\n"
	message := text[len(prefix) : len(text)-1] // shares the allocation

	kind := "text/plain"
	switch {
	case isGRPC(req):
		kind = req.Header.Get("Content-Type")
		h.Set("Grpc-Status", "8") // RESOURCE_EXHAUSTED
		h.Set("Grpc-Message", message)
		h.Set("Grpc-Retry-Pushback-Ms", strconv.FormatInt(d.RetryAfter.Milliseconds()+1, 10))
		h.Set("Grpc-Status-Details-Bin", grpcDetails(message, d.RetryAfter))
	case router.PrefersJSON(strings.Join(req.Header["Accept"], ",")):
		kind = "application/problem+json" // RFC 9457; the name of a limit needs no escaping
		body = fmt.Sprintf(`{"title":%q,"status":%d,"detail":%q,"limit":%q,"retry_after_ns":%d}`+"\n", http.StatusText(status), status,
			message, d.Limit, d.RetryAfter)
	default:
		body = text
	}

	h["Content-Type"] = []string{kind}
	h["Content-Length"] = []string{strconv.Itoa(len(body))}
	return body
}

// grpcDetails encodes a google.rpc.Status with the code RESOURCE_EXHAUSTED and one google.rpc.RetryInfo.
func grpcDetails(message string, delay time.Duration) string {
	number := func(field byte, n uint64) string { return string(binary.AppendUvarint([]byte{field << 3}, n)) }
	text := func(field byte, s string) string {
		return string(binary.AppendUvarint([]byte{field<<3 | 2}, uint64(len(s)))) + s
	}
	duration := number(1, uint64(delay/time.Second)) + number(2, uint64(delay%time.Second))
	detail := text(1, "type.googleapis.com/google.rpc.RetryInfo") + text(2, text(1, duration))
	return base64.RawStdEncoding.EncodeToString([]byte(number(1, 8) + text(2, message) + text(3, detail)))
}
