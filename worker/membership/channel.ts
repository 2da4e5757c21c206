import type { ChannelOptions } from '@grpc/grpc-js';
import type * as proto from './generated/control.ts';

export type MemberMessage = NonNullable<proto.MemberMessage['body']>;
export type CoordinatorMessage = NonNullable<proto.CoordinatorMessage['body']>;
export type Question = NonNullable<proto.Question['body']>;

/** Enough for the addresses of a few thousand ranks. Larger messages are rejected before they are read. */
const maxMessageBytes = 1 << 20;

/**
 * gRPC options for the connection between a rank and the coordinator. Keepalive is off, because it would drop a peer
 * whose main thread is busy for a second. Application-level heartbeats detect unresponsive ranks instead.
 */
export const channelOptions: ChannelOptions = {
  'grpc.max_receive_message_length': maxMessageBytes,
  'grpc.max_send_message_length': maxMessageBytes,
  'grpc.use_local_subchannel_pool': 1,
  'grpc.enable_retries': 0,
  'grpc.enable_http_proxy': 0,
};
