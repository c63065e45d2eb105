//go:build !long && race

package spnego

const negotiations = 1000 // the race detector makes each one ten times slower
