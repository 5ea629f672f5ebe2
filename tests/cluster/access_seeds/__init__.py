# SPDX-License-Identifier: GPL-3.0-or-later
"""Seeded cases that compare the model of effective access, and each dry run, with real clients.

    case                         the values of one case, and the accounts and exports that all cases share
    drawing, smb_conf_drawing    make a case from a seed
    stage                        the NAS, on which one case after the other is installed
    clients                      what SMB and NFS clients get
    announcements                what a dry run has said
    checkers                     what has to hold
    run                          takes a case through its adoption and its commands

No module here imports the model, or knows Samba's rules.
"""
