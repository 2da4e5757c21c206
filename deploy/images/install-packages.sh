#!/bin/sh
# Installs the npm packages that the operator or the worker needs at run time, and lists them in sbom.cdx.json
# (CycloneDX).
set -eu
part=$1
npm ci --omit=dev --omit=optional --workspace=crds --workspace="$part"

# Trim package.json so that the SBOM lists only packages that are in the image.
npm pkg delete devDependencies optionalDependencies scripts
npm pkg set --json workspaces="[\"crds\", \"$part\"]"
rm package-lock.json
npm sbom --sbom-format=cyclonedx > sbom.cdx.json

# Source maps and type declarations take half of the space, and Node does not need them.
find node_modules -type f \( -name '*.map' -o -name '*.d.ts' -o -name '*.d.mts' -o -name '*.d.cts' \) -delete
