//go:build !long && race

package spnego

const negotiations = 1000 // each takes ten times as long
