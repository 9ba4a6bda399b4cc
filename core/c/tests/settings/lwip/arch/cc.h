/* lwIP's defaults suit the host. */
