/* The settings of the store's examples. A watch changes a staged copy, which takes effect as a whole. */

#ifndef STAGED_H
#define STAGED_H

#include "board.h"

/* An empty text stands for the default. */
typedef struct { char fan[8], password[32]; } settings;

static int is_key(const ostrakon_kv_entry *entry, const char *key) {
    size_t at = 0;
    while (key[at] && key[at] == entry->key[at]) at++;
    return key[at] == entry->key[at];
}

/* A deletion has an empty value. A value that is too long counts as the default too. */
static void stage_text(char *text, size_t capacity, const ostrakon_kv_entry *entry) {
    const char *value = entry->value;
    const size_t length = entry->value_length < capacity ? entry->value_length : 0;
    for (size_t at = 0; at < length; at++) text[at] = value[at];
    text[length] = 0;
}

static void handle_change(settings *staged, ostrakon_kv_change change, const ostrakon_kv_entry *entry) {
    if (change == OSTRAKON_KV_CHANGE_RESET) staged->fan[0] = staged->password[0] = 0;

    if (change == OSTRAKON_KV_CHANGE_PUT || change == OSTRAKON_KV_CHANGE_DELETE) {
        if (is_key(entry, "cfg/fan")) stage_text(staged->fan, sizeof staged->fan, entry);
        if (is_key(entry, "cfg/password")) stage_text(staged->password, sizeof staged->password, entry);
    }

    if (change == OSTRAKON_KV_CHANGE_SYNCED || change == OSTRAKON_KV_CHANGE_COMMITTED) {
        apply_setting("cfg/fan", staged->fan[0] ? staged->fan : NULL);
        apply_setting("cfg/password", staged->password[0] ? staged->password : NULL);
    }
}

#endif
