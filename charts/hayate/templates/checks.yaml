{{- /* Rejects installations that cannot work, before anything is created. */}}
{{- $operates := ne .Values.scope "crd" }}
{{- if and $operates (not .Values.images.registry) }}
{{- fail "\n\nimages.registry is not set. No public registry has Hayate's images: push them with npm run release -- --registry REGISTRY, then install the released chart or --set images.registry=REGISTRY. See docs/guides/install.md.\n" }}
{{- end }}

{{- /* Only a real cluster lists kinds; `helm template` and `helm lint` know API groups only. */}}
{{- $isConnected := .Capabilities.APIVersions.Has "v1/Pod" }}
{{- $installsCrd := and .Values.crds.enabled (ne .Values.scope "namespace") }}
{{- if and $isConnected (not $installsCrd) (not (.Capabilities.APIVersions.Has "hayate.dev/v1alpha1/TrainingJob")) }}
{{- fail "\n\nThe TrainingJob CRD is missing, and this release does not install it. A cluster administrator must install it once: helm install hayate-crd oci://REGISTRY/charts/hayate --namespace hayate-system --create-namespace --set scope=crd\n" }}
{{- end }}

{{- if eq .Values.scope "cluster" }}
{{- $role := lookup "rbac.authorization.k8s.io/v1" "ClusterRole" "" "hayate-operator" }}
{{- $annotations := dig "metadata" "annotations" (dict) $role }}
{{- $name := get $annotations "meta.helm.sh/release-name" }}
{{- $namespace := get $annotations "meta.helm.sh/release-namespace" }}
{{- if and $name (or (ne $name .Release.Name) (ne $namespace .Release.Namespace)) }}
{{- fail (printf "\n\nAn operator already watches all namespaces of this cluster: release %q in namespace %q. Upgrade that one, or uninstall it first; running jobs are not affected.\n" $name $namespace) }}
{{- end }}
{{- end }}

{{- /* Reject reserved fields in jobDefaults.template now. The operator would do so only once its pods start. */}}
{{- $own := .Files.Get "generated/reserved-fields.yaml" | fromYaml }}
{{- $template := .Values.jobDefaults.template | default dict }}
{{- $pod := $template.spec | default dict }}
{{- $worker := $pod.containers | default list | first | default dict }}
{{- $reserved := list }}
{{- range $label, $_ := dig "metadata" "labels" dict $template }}
{{- if has $label $own.labels }}{{ $reserved = append $reserved (print "the label " $label) }}{{ end }}
{{- end }}
{{- range $pod.containers }}
{{- range .env }}
{{- if and (hasPrefix $own.variablePrefix (.name | default "")) (not (has .name $own.userVariables)) }}{{ $reserved = append $reserved (print "the variable " .name) }}{{ end }}
{{- end }}
{{- end }}
{{- range $worker.ports }}
{{- if has .name $own.ports }}{{ $reserved = append $reserved (print "the port " .name) }}{{ end }}
{{- end }}
{{- range $kind, $object := dict "pod" $pod "worker" $worker }}
{{- range $field, $allowed := get $own $kind }}
{{- if and (hasKey $object $field) (not (has (get $object $field) $allowed)) }}{{ $reserved = append $reserved $field }}{{ end }}
{{- end }}
{{- end }}
{{- if $reserved }}
{{- fail (printf "\n\nRemove from jobDefaults.template what the operator sets itself: %s.\n" (join ", " $reserved)) }}
{{- end }}
