package main

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
)

// oneShotClient opens a connection for each request, and uses no proxy.
var oneShotClient = &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}

// httpGet returns the body of member i's response, which must have status 200.
func (c *cluster) httpGet(ctx context.Context, i int, path string) (string, error) {
	return getOnce(ctx, c.clientURL(i)+path)
}

func getOnce(ctx context.Context, url string) (string, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return "", err
	}
	response, err := oneShotClient.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	if err == nil && response.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s: %s", url, response.Status, body)
	}
	return string(body), err
}

// metric returns the sum of member i's samples with this name. Without any, that is zero.
func (c *cluster) metric(ctx context.Context, i int, name string) (sum float64, err error) {
	text, err := c.httpGet(ctx, i, "/metrics")
	if err != nil {
		return 0, err
	}
	for line := range strings.SplitSeq(text, "\n") {
		if !strings.HasPrefix(line, name+" ") && !strings.HasPrefix(line, name+"{") {
			continue
		}
		value, err := strconv.ParseFloat(line[strings.LastIndex(line, " ")+1:], 64)
		if err != nil {
			return 0, err
		}
		sum += value
	}
	return sum, nil
}
