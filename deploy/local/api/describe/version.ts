/** The emulated Kubernetes minor version. Clients warn about a large version skew. */
const minor = 36;

/** Response for /version. The `+hayate` suffix marks this as not being kube-apiserver. */
export function versionDocument(): object {
  return {
    major: '1',
    minor: String(minor),
    gitVersion: `v1.${minor}.0+hayate`,
    gitCommit: '',
    gitTreeState: 'clean',
    buildDate: '1970-01-01T00:00:00Z',
    goVersion: '',
    compiler: '',
    platform: '',
  };
}
