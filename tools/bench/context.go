package main

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// sleep returns the cause if ctx ends first.
func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return context.Cause(ctx)
}

// rootCause adds to a client's error why the run ended: a member's exit, a signal or the timeout.
func rootCause(ctx context.Context, err error) error {
	if err == nil {
		return context.Cause(ctx)
	}
	// A client sees the broken connection before the member's exit is known.
	cause := sleep(ctx, time.Second)
	if cause == nil || errors.Is(err, cause) {
		return err
	}
	return fmt.Errorf("%v: %w", err, cause)
}

func isClosed(signal <-chan struct{}) bool {
	select {
	case <-signal:
		return true
	default:
		return false
	}
}
