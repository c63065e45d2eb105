package router

import (
	"cmp"
	"encoding/base64"
	"encoding/binary"
	"net/http"
	"strings"
)

const grpcStatusField = "Grpc-Status"

// grpcStatus finds the status code of a gRPC response. The code is in the trailers, in the headers of a response without
// messages, or, with gRPC-Web, in the last frame of the body.
type grpcStatus struct {
	isGRPC bool
	code   string // empty until it is found

	web, text bool   // the body is gRPC-Web, and is in base64
	quantum   []byte // incomplete group of four base64 characters
	frame     []byte // start of the current frame; the payload is kept only for trailers
	skip      int64  // bytes left of the current message
}

func (g *grpcStatus) readHeader(header http.Header) {
	kind := strings.ToLower(header.Get("Content-Type"))
	g.code = header.Get(grpcStatusField)
	g.isGRPC = strings.HasPrefix(kind, "application/grpc")
	g.web = strings.HasPrefix(kind, "application/grpc-web")
	g.text = strings.HasPrefix(kind, "application/grpc-web-text")
}

// readBody scans the next bytes of a gRPC-Web response.
func (g *grpcStatus) readBody(p []byte) {
	if !g.text {
		g.readFrames(p)
		return
	}

	for _, c := range p { // each frame may have its own padding, so the body is not one base64 string
		g.quantum = append(g.quantum, c)
		if len(g.quantum) == 4 {
			var decoded [3]byte
			n, _ := base64.StdEncoding.Decode(decoded[:], g.quantum) // the code is then not found
			g.readFrames(decoded[:n])
			g.quantum = g.quantum[:0]
		}
	}
}

// readFrames skips the messages and parses the trailers. A frame has a flags byte, a 32-bit length and a payload.
func (g *grpcStatus) readFrames(p []byte) {
	const (
		headerSize   = 5
		trailersFlag = 0x80
		maxTrailers  = 64 << 10
	)

	for len(p) > 0 {
		if g.skip > 0 {
			n := min(g.skip, int64(len(p)))
			g.skip -= n
			p = p[n:]
			continue
		}

		g.frame = append(g.frame, p[0])
		p = p[1:]
		if len(g.frame) < headerSize {
			continue
		}

		switch length := int64(binary.BigEndian.Uint32(g.frame[1:])); {
		case g.frame[0] != trailersFlag || length > maxTrailers:
			g.skip = length
			g.frame = g.frame[:0]
		case int64(len(g.frame)) == headerSize+length:
			for line := range strings.Lines(string(g.frame[headerSize:])) {
				if name, value, _ := strings.Cut(line, ":"); strings.EqualFold(name, grpcStatusField) {
					g.code = strings.TrimSpace(value)
				}
			}
			g.frame = g.frame[:0]
		}
	}
}

// failed reports whether the response is a gRPC response without the code OK. header is the header map after the
// response, in which a Go handler leaves its trailers.
func (g *grpcStatus) failed(header http.Header) bool {
	code := cmp.Or(g.code, header.Get(http.TrailerPrefix+grpcStatusField), header.Get(grpcStatusField))
	return code != "0" && (g.isGRPC || code != "")
}

// WriteGRPCError sends Header as a trailers-only gRPC response, which has status 200 and no body. The error rules do not
// run. The final rules, the log and the counters see status.
func (r *Request) WriteGRPCError(status int) {
	r.inErrorRules = true
	r.WriteHeader(http.StatusOK)
	r.discardFilters()
	r.sendHeaders()
	r.status = status
}

// scansBody reports whether the response body must be passed to the request's Outcome.
func (r *Request) scansBody() bool { return r.outcome != nil && r.outcome.grpc.web }
