import { credentials } from '../../../test/security/credentials.ts';
import { openControlPort } from '../control-port.ts';
import { Coordinator, type CoordinatorOptions } from '../coordinator.ts';

export type ListeningCoordinator = Awaited<ReturnType<typeof listenAsRank0>>;

/** A coordinator with its own control port on 127.0.0.1. */
export async function listenAsRank0(options: CoordinatorOptions, port = 0) {
  const control = await openControlPort({ host: '127.0.0.1', port }, credentials);
  const coordinator = new Coordinator(control.server, options);
  const shutDown = (flushMs: number) => {
    coordinator.close();
    return control.close(flushMs);
  };
  return Object.assign(coordinator, { port: control.port, shutDown });
}
