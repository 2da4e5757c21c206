import { labels } from '@hayate/crds/worker-config.ts';
import { portsOf } from '@hayate/crds/worker-ports.ts';
import type { Service } from '../../kube/core.ts';
import { mergeDiff } from '../../kube/merge-diff.ts';
import { type Job, labelsOf, ownerOf } from './labels.ts';

/** The headless Service for worker DNS names. It lists unready pods, since workers connect before they are ready. */
export function desiredService(job: Job): Service {
  const { control, allReduce, metrics } = portsOf(job.spec);
  // Service meshes read the protocol from appProtocol or the port name. They would take `grpc` to mean unencrypted
  // HTTP/2, so the control port is declared as `tls`.
  const portOf = (appProtocol: string, name: string, port: number) => {
    return { name: `${appProtocol}-${name}`, appProtocol, port, targetPort: port, protocol: 'TCP' };
  };
  return {
    apiVersion: 'v1',
    kind: 'Service',
    metadata: {
      name: job.name,
      namespace: job.namespace,
      labels: labelsOf(job, 'rendezvous'),
      ownerReferences: [ownerOf(job)],
    },
    spec: {
      clusterIP: 'None',
      publishNotReadyAddresses: true,
      selector: { [labels.job]: job.name },
      ports: [
        portOf('tls', 'control', control),
        portOf('http', 'metrics', metrics),
        ...allReduce.map((port, index) => portOf('tcp', `all-reduce-${index}`, port)),
      ],
    },
  };
}

/** Returns a merge patch that resets the Service fields that the operator manages, or undefined if none differ. */
export function serviceRepair(actual: Service, job: Job): object | undefined {
  const managed = ({ spec: { publishNotReadyAddresses, selector, ports } }: Service) => ({
    spec: { publishNotReadyAddresses, selector, ports },
  });
  return mergeDiff(managed(actual), managed(desiredService(job)));
}
