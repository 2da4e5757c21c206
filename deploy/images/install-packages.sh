#!/bin/sh
# Installs the npm packages that the operator or the worker needs at run time, and lists them in sbom.cdx.json
# (CycloneDX) and THIRD_PARTY_NOTICES.txt.
set -eu
part=$1
if [ "$part" = worker ]; then
  # The image decoders are optional dependencies, one per platform.
  npm ci --omit=dev --workspace=crds --workspace=worker
  rm -rf node_modules/@img/*musl* node_modules/@napi-rs/*musl*
  test -d "node_modules/@img/sharp-libvips-linux-$(node -p process.arch)"
else
  npm ci --omit=dev --omit=optional --workspace=crds --workspace="$part"
fi

# Trim package.json so that the SBOM lists only packages that are in the image.
npm pkg delete bin dependencies devDependencies optionalDependencies peerDependencies peerDependenciesMeta scripts
npm pkg set --json workspaces="[\"crds\", \"$part\"]"
npm pkg set --workspaces version="$(node -p 'require("./package.json").version')"
rm package-lock.json node_modules/.package-lock.json
npm sbom --sbom-format=cyclonedx > sbom.cdx.json
node /notices.ts > THIRD_PARTY_NOTICES.txt

# Source maps and type declarations take half of the space, and Node does not need them.
find node_modules -type f \( -name '*.map' -o -name '*.d.ts' -o -name '*.d.mts' -o -name '*.d.cts' \) -delete
