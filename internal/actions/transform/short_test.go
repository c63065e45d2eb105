//go:build race || !long

package transform

const giant = 48 << 20
