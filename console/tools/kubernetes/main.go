// Writes what the console needs to show Kubernetes' objects: the names of their fields, and samples for its tests.
//
// For a newer Kubernetes: go get k8s.io/api@latest && go mod tidy && go run .
package main

import (
	"encoding/json"
	"fmt"
	"log"
	"os"
	"path"
	"reflect"
	"slices"
	"strings"

	admission "k8s.io/api/admissionregistration/v1"
	apps "k8s.io/api/apps/v1"
	autoscaling "k8s.io/api/autoscaling/v2"
	batch "k8s.io/api/batch/v1"
	certificates "k8s.io/api/certificates/v1"
	coordination "k8s.io/api/coordination/v1"
	core "k8s.io/api/core/v1"
	discovery "k8s.io/api/discovery/v1"
	flowcontrol "k8s.io/api/flowcontrol/v1"
	networking "k8s.io/api/networking/v1"
	policy "k8s.io/api/policy/v1"
	rbac "k8s.io/api/rbac/v1"
	scheduling "k8s.io/api/scheduling/v1"
	storage "k8s.io/api/storage/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
)

// The format is described in kubernetes.ts.
type table struct {
	Kinds    map[string]string `json:"kinds"`
	Messages map[string]string `json:"messages"`
}

// Messages whose JSON is not made of their fields. The console has code for each.
var special = []string{"Time", "MicroTime", "Quantity", "IntOrString", "FieldsV1", "RawExtension"}

func main() {
	scheme := runtime.NewScheme()
	groups := runtime.NewSchemeBuilder(
		admission.AddToScheme, apps.AddToScheme, autoscaling.AddToScheme, batch.AddToScheme,
		certificates.AddToScheme, coordination.AddToScheme, core.AddToScheme, discovery.AddToScheme,
		flowcontrol.AddToScheme, networking.AddToScheme, policy.AddToScheme, rbac.AddToScheme,
		scheduling.AddToScheme, storage.AddToScheme,
	)
	check(groups.AddToScheme(scheme))
	names := table{map[string]string{}, map[string]string{}}
	for kind, object := range scheme.AllKnownTypes() {
		if _, stored := reflect.New(object).Interface().(meta.Object); stored {
			names.Kinds[kind.GroupVersion().String()+" "+kind.Kind] = names.typeOf(object)
		}
	}
	write("../../src/keys/value/kubernetes.json", names)
	write("../../tests/unit/keys/kubernetes-samples.json", samples(scheme))
}

// Returns the name of a type in the table, and adds the messages that it needs.
func (t table) typeOf(of reflect.Type) string {
	switch of.Kind() {
	case reflect.Pointer:
		return t.typeOf(of.Elem())
	case reflect.String, reflect.Bool:
		return of.Kind().String()
	case reflect.Int32, reflect.Int64:
		return "int"
	case reflect.Map:
		return "{}" + t.typeOf(of.Elem())
	case reflect.Slice:
		if of.Elem().Kind() == reflect.Uint8 {
			return "bytes"
		}
		if of.Name() == "ExtraValue" {
			return "Strings"
		}
		return "[]" + t.typeOf(of.Elem())
	case reflect.Struct:
		return t.message(of)
	}
	panic("no name for the type " + of.String())
}

func (t table) message(of reflect.Type) string {
	if slices.Contains(special, of.Name()) {
		return of.Name()
	}
	name := strings.TrimPrefix(path.Base(path.Dir(of.PkgPath()))+"."+of.Name(), "core.")
	if _, known := t.Messages[name]; known {
		return name
	}
	t.Messages[name] = ""
	var fields []string
	for i := range of.NumField() {
		field := of.Field(i)
		tag := strings.Split(field.Tag.Get("protobuf"), ",")
		if len(tag) < 2 || field.Name == "TypeMeta" {
			continue
		}
		label, options, _ := strings.Cut(field.Tag.Get("json"), ",")
		if strings.Contains(options, "omitempty") && field.Type.Kind() != reflect.Pointer {
			label += "?"
		}
		fields = append(fields, fmt.Sprintf("%s %s %s", tag[1], label, t.typeOf(field.Type)))
	}
	t.Messages[name] = strings.Join(fields, ",")
	return name
}

func write(file string, content any) {
	text, err := json.MarshalIndent(content, "", "  ")
	check(err)
	check(os.WriteFile(file, append(text, '\n'), 0o644))
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
