# ostrakon_add_pair_test(NAME SOURCES file... [OPTIONS option...])
#
# Builds the sources as the shared object NAME, and adds the test NAME, in which ostrakon-sim runs it with these options.
function(ostrakon_add_pair_test name)
    cmake_parse_arguments(PARSE_ARGV 1 test "" "" "SOURCES;OPTIONS")
    if(NOT test_SOURCES OR test_UNPARSED_ARGUMENTS)
        message(FATAL_ERROR "Expected ostrakon_add_pair_test(NAME SOURCES file... [OPTIONS option...])")
    endif()
    get_filename_component(prefix "${CMAKE_CURRENT_FUNCTION_LIST_DIR}/../../.." ABSOLUTE)

    add_library(${name} MODULE ${test_SOURCES})
    target_include_directories(${name} PRIVATE "${prefix}/include")
    target_compile_definitions(${name} PRIVATE OSTRAKON_KIT OSTRAKON_STORE OSTRAKON_DURABLE)
    target_link_options(${name} PRIVATE "LINKER:--version-script=${prefix}/lib/ostrakon_sim.map")
    add_test(NAME ${name} COMMAND "${prefix}/bin/ostrakon-sim" "$<TARGET_FILE:${name}>" ${test_OPTIONS})
endfunction()
