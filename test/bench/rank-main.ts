import { type Channels, startChannels } from '../../worker/communication/channels.ts';
import type { FromRank, LinkOrder, RankOptions, RankOrder, ToRank } from './rank-messages.ts';

/**
 * Runs one rank in this process, with JSON options from the first command-line argument. The parent sends commands over
 * IPC. Connection commands are handled here, and all others go to `handleCommand`.
 */
export async function runRank(
  obey: (order: RankOrder, channels: Channels, options: RankOptions) => Promise<FromRank>,
): Promise<void> {
  const options = JSON.parse(process.argv[2]!) as RankOptions;
  const post = (message: FromRank) => process.send!(message);
  try {
    const channels = await startChannels(options);
    channels.onFailure((error) => post(failure(error)));
    process.on('message', (order: ToRank) => {
      const answer = isOfLinks(order) ? link(channels, order) : obey(order, channels, options);
      answer.then(post, (error: unknown) => post(failure(error)));
    });
    post({ kind: 'listening', endpoint: channels.endpoint });
  } catch (error) {
    post(failure(error));
    process.exitCode = 1;
  }
}

function isOfLinks(order: ToRank): order is LinkOrder {
  return order.kind === 'connect' || order.kind === 'calibrate' || order.kind === 'close' || order.kind === 'exit';
}

async function link(channels: Channels, order: LinkOrder): Promise<FromRank> {
  switch (order.kind) {
    case 'connect':
      await channels.connect(order.peers);
      return { kind: 'connected' };
    case 'calibrate':
      return { kind: 'constants', constants: await channels.calibrate() };
    case 'close':
      await channels.close();
      setImmediate(() => process.exit());
      return { kind: 'closed' };
    case 'exit':
      return process.exit(order.code);
    default:
      throw new Error(`unknown command ${JSON.stringify(order satisfies never)}`);
  }
}

/** Errors with a code are reported to the parent. All others are bugs, and are thrown. */
function failure(error: unknown): FromRank {
  const { code, message, blamedRank } = error as { code?: string; message: string; blamedRank?: number };
  if (code === undefined) throw error;
  return { kind: 'failed', code, message, blamedRank };
}
