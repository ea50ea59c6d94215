// The problems of a node, and the destinations of messages.

export interface Problem {
  kind: string;
  subject: string;
  message: string;
  remedy: string;
}

export type Setting = "email" | "webhook" | "heartbeat" | "smtp" | "user" | "password" | "from";

export interface NotificationStatus {
  /** Has only the origins of the URLs, and no password. */
  settings: Record<Setting, string | null>;
  errors: string[];
  tests: { is_accepted: boolean; outcome: string }[];
}

const MAILTO = /^mailto:/;

/** Separates typed e-mail addresses by commas. */
export function toAddresses(text: string): string {
  return (text.match(/[^\s,;]+/g) ?? []).join(", ");
}

/** Converts a typed URL, or e-mail addresses, into the destination of an alert. */
export function toDestination(text: string): string {
  return text.includes("/") ? text.trim() : `mailto:${toAddresses(text.trim().replace(MAILTO, ""))}`;
}

/** Formats the destination that a node lists. */
export function describeDestination(destination: string): string {
  return destination.replace(MAILTO, "").replaceAll(",", ", ");
}
