package main

import (
	"crypto/sha256"
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"
	quantity "k8s.io/apimachinery/pkg/api/resource"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/uuid"
)

func podName(index int) string {
	return fmt.Sprintf("shop-7d9c6b58f4-%05d", index)
}

// newPod returns a running pod of a deployment, with a sidecar. It takes a few KB in protobuf.
func newPod(index int) *corev1.Pod {
	now := metav1.Now()
	pod := &corev1.Pod{
		ObjectMeta: metav1.ObjectMeta{
			Name: podName(index), Namespace: namespace, UID: uuid.NewUUID(), CreationTimestamp: now,
			Labels:      map[string]string{"app.kubernetes.io/name": "shop", "pod-template-hash": "7d9c6b58f4"},
			Annotations: map[string]string{"prometheus.io/scrape": "true", "prometheus.io/port": "9090"},
			OwnerReferences: []metav1.OwnerReference{{
				APIVersion: "apps/v1", Kind: "ReplicaSet", Name: "shop-7d9c6b58f4", UID: types.UID(digest("shop")[:36]),
			}},
		},
		Spec:   corev1.PodSpec{NodeName: fmt.Sprintf("node-%d", index%16), ServiceAccountName: "shop"},
		Status: corev1.PodStatus{Phase: corev1.PodRunning, PodIP: fmt.Sprintf("10.244.0.%d", index), StartTime: &now},
	}
	for _, name := range []string{"server", "proxy"} {
		container := newContainer(name)
		pod.Spec.Containers = append(pod.Spec.Containers, container)
		pod.ManagedFields = append(pod.ManagedFields, managedFields(container))
		pod.Status.ContainerStatuses = append(pod.Status.ContainerStatuses, corev1.ContainerStatus{
			Name: name, Ready: true, Image: container.Image, ImageID: container.Image + "@sha256:" + digest(name),
			ContainerID: "containerd://" + digest(pod.Name+name),
			State:       corev1.ContainerState{Running: &corev1.ContainerStateRunning{StartedAt: now}},
		})
	}
	for _, kind := range []corev1.PodConditionType{
		corev1.PodScheduled, corev1.PodInitialized, corev1.ContainersReady, corev1.PodReady,
	} {
		condition := corev1.PodCondition{Type: kind, Status: corev1.ConditionTrue, LastTransitionTime: now}
		pod.Status.Conditions = append(pod.Status.Conditions, condition)
	}
	return pod
}

func newContainer(name string) corev1.Container {
	limits := corev1.ResourceList{"cpu": quantity.MustParse("500m"), "memory": quantity.MustParse("256Mi")}
	container := corev1.Container{
		Name: name, Image: "example.com/shop/" + name + ":1.24.3", ImagePullPolicy: corev1.PullIfNotPresent,
		Ports:     []corev1.ContainerPort{{Name: "http", ContainerPort: 8080, Protocol: corev1.ProtocolTCP}},
		Resources: corev1.ResourceRequirements{Requests: limits, Limits: limits},
		VolumeMounts: []corev1.VolumeMount{
			{Name: "kube-api-access", ReadOnly: true, MountPath: "/var/run/secrets/kubernetes.io/serviceaccount"},
		},
	}
	for _, service := range strings.Fields("cart catalog checkout currency email payment search shipping stock users") {
		container.Env = append(container.Env, corev1.EnvVar{
			Name: strings.ToUpper(service) + "_SERVICE_ADDRESS", Value: service + ".default.svc.cluster.local:8080",
		})
	}
	return container
}

// managedFields returns the ownership record of a container, which is a large part of every real pod.
func managedFields(container corev1.Container) metav1.ManagedFieldsEntry {
	var variables []string
	for _, variable := range container.Env {
		field := fmt.Sprintf(`"k:{\"name\":\"%s\"}":{".":{},"f:name":{},"f:value":{}}`, variable.Name)
		variables = append(variables, field)
	}
	fields := fmt.Sprintf(`{"f:spec":{"f:containers":{"k:{\"name\":\"%s\"}":{"f:env":{%s},"f:image":{}}}}}`,
		container.Name, strings.Join(variables, ","))
	return metav1.ManagedFieldsEntry{
		Manager: container.Name + "-controller", Operation: metav1.ManagedFieldsOperationUpdate, APIVersion: "v1",
		FieldsType: "FieldsV1", FieldsV1: metav1.NewFieldsV1(fields),
	}
}

func digest(text string) string {
	return fmt.Sprintf("%x", sha256.Sum256([]byte(text)))
}
