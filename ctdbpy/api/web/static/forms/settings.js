// SPDX-License-Identifier: GPL-3.0-or-later
// The actions on the domain, the receivers of alerts, and standing risks.

import { formItem } from "./form.js";

export const domainItems = (domain) => [
  formItem("domain-join", { stored: domain.is_member ? { realm: domain.realm, name: domain.name, register_dns: domain.registers_dns } : { register_dns: true } }),
  domain.is_member && formItem("domain-leave", { subject: domain.realm }),
];

export const addReceiverItem = () => formItem("alert-add", { values: { replace: false } });

export const receiverItems = ({ receiver }) => ["alert-test", "alert-remove"].map((name) => formItem(name, { subject: receiver, values: { receiver } }));

export const riskItem = ({ code, subject, muted }) => formItem(muted ? "risk-unmute" : "risk-mute", {
  subject: [code, subject].filter(Boolean).join(", "),
  values: { code, ...(subject && { subject }) },
  inputs: { reason: { is_required: true } },
});
