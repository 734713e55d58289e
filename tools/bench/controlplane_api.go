package main

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"
)

// An object is a JSON object.
type object = map[string]any

// The responses that the callers of the API server expect in a race with the controllers.
var (
	errNotFound  = errors.New("not found")
	errConflict  = errors.New("conflict")
	errForbidden = errors.New("forbidden")
)

// A kubeAPI is a client of Kubernetes' API server.
type kubeAPI struct {
	url, token string
	client     *http.Client
}

func newKubeAPI(url, token string, config *tls.Config) *kubeAPI {
	transport := &http.Transport{TLSClientConfig: &tls.Config{RootCAs: config.RootCAs}, ForceAttemptHTTP2: true}
	return &kubeAPI{url: url, token: token, client: &http.Client{Transport: transport}}
}

// call sends `request` unless it is nil, and decodes the response into `result` unless that is nil.
func (a *kubeAPI) call(ctx context.Context, method, path string, request object, result any) error {
	body, err := a.open(ctx, method, path, request)
	if err != nil {
		return err
	}
	defer body.Close()
	if result != nil {
		return json.NewDecoder(body).Decode(result)
	}
	_, err = io.Copy(io.Discard, body)
	return err
}

// open returns the body of a successful response. It repeats the request while the API server asks it to slow down.
func (a *kubeAPI) open(ctx context.Context, method, path string, request object) (io.ReadCloser, error) {
	for {
		response, err := a.send(ctx, method, path, request)
		if err != nil {
			return nil, err
		}
		if response.StatusCode < http.StatusMultipleChoices {
			return response.Body, nil
		}
		cause := errorOf(response)
		if response.StatusCode != http.StatusTooManyRequests {
			return nil, fmt.Errorf("%s %s: %w", method, path, cause)
		}
		if err := sleep(ctx, time.Second); err != nil {
			return nil, err
		}
	}
}

func (a *kubeAPI) send(ctx context.Context, method, path string, request object) (*http.Response, error) {
	var body bytes.Buffer
	if request != nil {
		if err := json.NewEncoder(&body).Encode(request); err != nil {
			return nil, err
		}
	}
	httpRequest, err := http.NewRequestWithContext(ctx, method, a.url+path, &body)
	if err != nil {
		return nil, err
	}
	httpRequest.Header.Set("Authorization", "Bearer "+a.token)
	httpRequest.Header.Set("Content-Type", "application/json")
	if method == http.MethodPatch {
		httpRequest.Header.Set("Content-Type", "application/strategic-merge-patch+json")
	}
	return a.client.Do(httpRequest)
}

// errorOf reads and closes a response that reports a failure.
func errorOf(response *http.Response) error {
	defer response.Body.Close()
	text, _ := io.ReadAll(io.LimitReader(response.Body, 500))
	switch response.StatusCode {
	case http.StatusNotFound:
		return fmt.Errorf("%w: %s", errNotFound, text)
	case http.StatusConflict:
		return fmt.Errorf("%w: %s", errConflict, text)
	case http.StatusForbidden:
		return fmt.Errorf("%w: %s", errForbidden, text)
	}
	return fmt.Errorf("%s: %s", response.Status, text)
}

// awaitObject waits until a GET of `path` succeeds.
func (a *kubeAPI) awaitObject(ctx context.Context, path string) error {
	return poll(ctx, path, phaseTimeout, func(ctx context.Context) bool { return a.call(ctx, http.MethodGet, path, nil, nil) == nil })
}
