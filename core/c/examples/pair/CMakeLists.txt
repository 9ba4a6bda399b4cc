# Builds the firmware of a pair of controllers. docs/firmware/c.md#run-the-example shows the commands.

cmake_minimum_required(VERSION 3.19)
project(pair C)

set(OSTRAKON_KIT ON CACHE BOOL "")
set(OSTRAKON_SOURCE "${PROJECT_SOURCE_DIR}/../.." CACHE PATH "An unpacked archive of ostrakon, or its folder core/c")
if(EXISTS "${OSTRAKON_SOURCE}/lib/cmake/ostrakon")
    set(ostrakon_DIR "${OSTRAKON_SOURCE}/lib/cmake/ostrakon")
    find_package(ostrakon REQUIRED)
elseif(EXISTS "${OSTRAKON_SOURCE}/include/ostrakon.h")
    add_subdirectory("${OSTRAKON_SOURCE}" ostrakon)
else()
    message(FATAL_ERROR "This is a copy of the example. Set OSTRAKON_SOURCE to an archive of ostrakon, or to core/c")
endif()

add_executable(electors pair.c)
add_executable(voters pair.c)
add_executable(fram fram.c fram_board.c)
add_executable(guide "${OSTRAKON_SOURCE}/examples/guide/elector.c" "${OSTRAKON_SOURCE}/examples/guide/hal_qemu.c")
foreach(program electors voters fram guide)
    target_sources(${program} PRIVATE board.c console.c)
    set_target_properties(${program} PROPERTIES SUFFIX .elf)
    target_compile_options(${program} PRIVATE -std=gnu99 -Os -ffreestanding -Wall -Werror)
    target_link_options(${program} PRIVATE
        -nostdlib "-T${PROJECT_SOURCE_DIR}/board.ld" -Wl,--gc-sections -Wl,--fatal-warnings)
    target_link_libraries(${program} PRIVATE ostrakon::ostrakon gcc)
endforeach()
target_compile_definitions(voters PRIVATE WITH_LINK)
