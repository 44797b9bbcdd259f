export { Client, type ClientOptions } from "./client.ts";
export { Closed, Gone, MillraceError, Retry } from "./errors.ts";
export { type FollowOptions, follow, type Link } from "./follow.ts";
export type { Job, JobRecord } from "./job.ts";
export type { Json } from "./response.ts";
export type { Handler, WorkOptions } from "./worker.ts";
export type { Writer } from "./writer.ts";
