//! Messages of etcd's `Auth` service, and its storage format for users and roles (`authpb`).
//! In the macros, `as` gives the JSON name, and `in` the enumeration of an `i32` field.

use bytes::Bytes;

use super::Header;

enumerations! {
    enum PermissionType { Read = 0 as "READ", Write = 1 as "WRITE", ReadWrite = 2 as "READWRITE", }
}

messages! {
    struct UserOptions {
        #[prost(bool, tag = "1")] no_password: bool,
    }

    struct User {
        #[prost(bytes = "bytes", tag = "1")] name: Bytes,
        #[prost(bytes = "bytes", tag = "2")] password: Bytes,
        #[prost(bytes = "bytes", repeated, tag = "3")] roles: Vec<Bytes>,
        #[prost(message, optional, tag = "4")] options: Option<UserOptions>,
    }

    struct Permission {
        #[prost(int32, tag = "1")] perm_type as "permType" in PermissionType: i32,
        #[prost(bytes = "bytes", tag = "2")] key: Bytes,
        #[prost(bytes = "bytes", tag = "3")] range_end: Bytes,
    }

    struct Role {
        #[prost(bytes = "bytes", tag = "1")] name: Bytes,
        #[prost(message, repeated, tag = "2")] permissions: Vec<Permission>,
    }

    /// All users and roles, as kept in the store's metadata. A revision of 0 stands for 1.
    struct Directory {
        #[prost(message, repeated, tag = "1")] users: Vec<User>,
        #[prost(message, repeated, tag = "2")] roles: Vec<Role>,
        #[prost(uint64, tag = "3")] revision: u64,
    }

    struct Login {
        #[prost(string, tag = "1")] name: String,
        #[prost(string, tag = "2")] password: String,
    }

    struct LoginResponse {
        #[prost(message, optional, tag = "1")] header: Option<Header>,
        #[prost(string, tag = "2")] token: String,
    }

    struct AuthStatusResponse {
        #[prost(message, optional, tag = "1")] header: Option<Header>,
        #[prost(bool, tag = "2")] enabled: bool,
        #[prost(uint64, tag = "3")] auth_revision as "authRevision": u64,
    }

    struct NewUser {
        #[prost(string, tag = "1")] name: String,
        #[prost(string, tag = "2")] password: String,
        #[prost(message, optional, tag = "3")] options: Option<UserOptions>,
    }

    struct NewPassword {
        #[prost(string, tag = "1")] name: String,
        #[prost(string, tag = "2")] password: String,
        #[prost(string, tag = "3")] hashed_password: String,
    }

    /// The request of `UserGet`, `UserDelete` and `RoleAdd`.
    struct Named {
        #[prost(string, tag = "1")] name: String,
    }

    struct RoleName {
        #[prost(string, tag = "1")] role: String,
    }

    struct GrantRole {
        #[prost(string, tag = "1")] user: String,
        #[prost(string, tag = "2")] role: String,
    }

    struct RevokeRole {
        #[prost(string, tag = "1")] name: String,
        #[prost(string, tag = "2")] role: String,
    }

    struct GrantPermission {
        #[prost(string, tag = "1")] name: String,
        #[prost(message, optional, tag = "2")] perm: Option<Permission>,
    }

    struct RevokePermission {
        #[prost(string, tag = "1")] role: String,
        #[prost(bytes = "bytes", tag = "2")] key: Bytes,
        #[prost(bytes = "bytes", tag = "3")] range_end: Bytes,
    }

    struct UsersResponse {
        #[prost(message, optional, tag = "1")] header: Option<Header>,
        #[prost(string, repeated, tag = "2")] users: Vec<String>,
    }

    /// All roles, or those of a user.
    struct RolesResponse {
        #[prost(message, optional, tag = "1")] header: Option<Header>,
        #[prost(string, repeated, tag = "2")] roles: Vec<String>,
    }

    struct PermissionsResponse {
        #[prost(message, optional, tag = "1")] header: Option<Header>,
        #[prost(message, repeated, tag = "2")] perm: Vec<Permission>,
    }
}
